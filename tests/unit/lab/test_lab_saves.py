"""When a test's lab is built again, and what the stand-in for B2 keeps. The lab files show a save on real nodes."""

import dataclasses
import subprocess
import sys
import time

import pytest
from b2sdk.v3 import B2Api, InMemoryAccountInfo

from rpiomega_lab import engine, lifecycle, saves
from tests import saved_labs


class Saves:
    """The saves of a machine, in memory."""

    def __init__(self):
        self.saved = {}
        self.builds = 0

    def add(self, name, recipe, age=0):
        self.saved[name] = saves.Save(name, time.time() - age, recipe, {}, [])

    def start(self, recipe):
        def build():
            self.builds += 1
            return saved_labs.blank("three", 0)

        saved_labs.start("three", recipe, build)


@pytest.fixture
def machine(monkeypatch):
    machine = Saves()
    monkeypatch.setattr(engine, "connect", lambda: None)
    monkeypatch.setattr(lifecycle, "down", lambda client, name: None)
    monkeypatch.setattr(saves, "names", lambda: list(machine.saved))
    monkeypatch.setattr(saves, "load", machine.saved.get)
    monkeypatch.setattr(saves, "remove", lambda client, name: machine.saved.pop(name, None))
    monkeypatch.setattr(saves, "save", lambda lab, report, recipe: machine.add(lab.name, recipe))
    monkeypatch.setattr(saves, "restore", lambda name, report: None)
    return machine


def test_a_lab_is_built_once_for_each_recipe(machine):
    for recipe in ("first", "first", "second", "second"):
        machine.start(recipe)
    assert machine.builds == 2


def test_old_saves_of_tests_are_removed_and_a_persons_save_stays(machine):
    too_old = saved_labs.MAX_AGE + 1
    machine.add("three", "recipe", too_old)
    machine.add("unused", "recipe", too_old)
    machine.add("recent", "recipe")
    machine.add("demo", "", too_old)
    machine.start("recipe")
    assert (machine.builds, set(machine.saved)) == (1, {"three", "recent", "demo"})


def test_the_recipe_changes_with_the_lab_and_with_the_code_that_sets_it_up(tmp_path):
    lab = saved_labs.blank("three", 0)
    set_up = tmp_path / "set_up.py"
    set_up.write_text("first")
    recipes = [saved_labs.recipe_of(lab, set_up), saved_labs.recipe_of(lab, set_up)]
    recipes.append(saved_labs.recipe_of(dataclasses.replace(lab, b2=True), set_up))
    set_up.write_text("second")
    recipes.append(saved_labs.recipe_of(lab, set_up))
    assert recipes[0] == recipes[1] and len(set(recipes)) == 3


def test_the_stand_in_for_b2_keeps_its_keys_and_files_across_a_restart(tmp_path):
    key_file = tmp_path / "key"
    key_file.write_text('key_id: "id"\nkey: "secret"\n')
    command = [sys.executable, "-m", "rpiomega_lab.b2", f"--admin-key-file={key_file}", f"--data-file={tmp_path}/data"]

    def during_one_run(use, key_id, key):
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
            try:
                url = process.stdout.readline().split(";")[0].split()[-1]
                api = B2Api(InMemoryAccountInfo())
                api.authorize_account(key_id, key, realm=url)
                return use(api)
            finally:
                process.terminate()

    def fill(api):
        api.create_bucket("photos", "allPrivate").upload_bytes(b"first", "first")
        return api.create_key(["listBuckets", "listFiles", "writeFiles"], "node")

    def add_and_list(api):
        bucket = api.get_bucket_by_name("photos")
        bucket.upload_bytes(b"second", "second")
        return {file.file_name: file.size for file, _ in bucket.ls()}

    key = during_one_run(fill, "id", "secret")
    assert during_one_run(add_and_list, key.id_, key.application_key) == {"first": 5, "second": 6}
