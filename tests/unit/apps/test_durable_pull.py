"""A power cut at each step of a pull, on an engine whose layers are empty files unless they were synced."""

import contextlib
import itertools
from urllib.parse import unquote

import pytest

from omega.apps.images import durable_pull, registry
from omega.apps.images.registry_errors import WITHDRAWN, RegistryProblem
from omega.apps.model.version import AppVersion
from omega.apps.run.docker_api import AppError
from omega.apps.run.runtime import App
from omega.system import files, layout, local_api

LAYERS = {"first": ["base", "one"], "next": ["base", "two"]}


class PowerCut(BaseException):
    pass


class Board:
    """As in Docker, a layer is reused by later pulls, and deleted only with the last image that has it."""

    def __init__(self):
        self.layers = {}  # {name: "cached", "synced" or "empty"}
        self.images = set()
        self.offered = set(LAYERS)
        self.downloads = []
        self.steps_left = float("inf")

    def step(self):
        self.steps_left -= 1
        if self.steps_left < 0:
            raise PowerCut

    def fetch(self, name, *_):
        self.step()
        if name not in self.offered:
            raise registry.RegistryError(RegistryProblem(WITHDRAWN, "manifest unknown"))
        for layer in LAYERS[name]:
            if layer not in self.layers:
                self.layers[layer] = "cached"
                self.downloads.append(layer)
            self.step()
        self.images.add(name)

    def sync(self):
        self.step()
        self.layers = {name: state.replace("cached", "synced") for name, state in self.layers.items()}

    def request(self, _socket, method, path, *_):
        self.step()
        if path == "/info":
            return local_api.Response(200, "", {})
        name = unquote(path).split("/")[2]
        if name not in self.images:
            return local_api.Response(404, "", {})
        if method == "DELETE":
            self.images.remove(name)
            for layer in set(LAYERS[name]).difference(*(LAYERS[other] for other in self.images)):
                del self.layers[layer]
        return local_api.Response(200, "", {"Id": name})

    def pull(self, name):
        App("shop").pull(AppVersion({"name": "shop", "services": {}}), {"image": name})

    def pull_until_cut(self, name, steps):
        """Pull, lose the power after so many steps or at the end, and boot. Return whether the pull had ended."""
        self.steps_left = steps
        with contextlib.suppress(PowerCut, AppError):
            self.pull(name)
        has_ended = self.steps_left >= 0
        self.steps_left = float("inf")
        self.layers = {name: state.replace("cached", "empty") for name, state in self.layers.items()}
        files.remove_tree(layout.RUNNING_PULLS)
        return has_ended

    def is_intact(self, name):
        return name in self.images and all(self.layers[layer] == "synced" for layer in LAYERS[name])


@pytest.fixture
def new_board(tmp_path, monkeypatch):
    def create():
        board = Board()
        files.remove_tree(layout.PULLS)
        monkeypatch.setattr(local_api, "request", board.request)
        monkeypatch.setattr(registry, "pull", board.fetch)
        monkeypatch.setattr(durable_pull, "_sync", board.sync)
        return board

    for name in ("PULLS", "RUNNING_PULLS", "APP_RUNTIME"):
        monkeypatch.setattr(layout, name, str(tmp_path / name))
    monkeypatch.setattr("os.fsync", lambda descriptor: None)
    return create


def cut_boards(new_board, name, before=lambda board: None):
    """Yield a board for each step at which a pull can be cut."""
    for steps in itertools.count():
        board = new_board()
        before(board)
        has_ended = board.pull_until_cut(name, steps)
        yield board
        if has_ended:
            return


@pytest.mark.parametrize(("wanted", "offered"), [("first", LAYERS), ("next", LAYERS), ("next", ["next"])])
def test_neither_this_release_nor_the_next_gets_an_empty_layer(new_board, wanted, offered):
    for board in cut_boards(new_board, "first"):
        board.offered = set(offered)
        board.pull(wanted)
        assert board.is_intact(wanted)


@pytest.mark.parametrize(("wanted", "offered"), [("first", LAYERS), ("next", LAYERS), ("next", ["next"]), ("next", [])])
def test_a_second_cut_or_a_boot_without_a_network_does_not_end_the_distrust(new_board, wanted, offered):
    def cut_after_one_layer(board):
        board.pull_until_cut("first", 2)
        assert board.layers == {"base": "empty"}
        board.offered = set(offered)

    for board in cut_boards(new_board, wanted, cut_after_one_layer):
        board.offered = set(LAYERS)
        board.pull(wanted)
        assert board.is_intact(wanted)


def test_a_finished_pull_is_trusted_after_a_boot_without_a_registry(new_board):
    board = new_board()
    assert board.pull_until_cut("first", 100)
    board.offered = {"next"}
    board.pull("first")
    board.pull("next")
    assert board.downloads == ["base", "one", "two"]
