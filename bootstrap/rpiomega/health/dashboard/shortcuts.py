"""The icons of the home screen: one for each name of an app. An app without a name has one only in its details.

The site file's `dashboard.tiles` renames, hides and adds icons, by their usual labels.
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from urllib.parse import urlsplit

from omega.apps.model.naming import host_name
from rpiomega.health.dashboard.apps import Tile
from rpiomega.health.site_outline import TileOutline
from rpiomega.health.status.view import ClusterView

HUES = 10  # the classes hue-N in templates/home.css


@dataclass(frozen=True)
class Shortcut:
    """An icon with its label. `url`: "" if the app has no route."""

    label: str
    url: str

    @property
    def host(self) -> str:
        """Return the host name of `url`, or ""."""
        return urlsplit(self.url).netloc

    @property
    def initials(self) -> str:
        """Return the two letters of the generated icon."""
        return self.label[:2].capitalize()

    @property
    def hue(self) -> int:
        """Return the colour of the generated icon, which is the same on each manager."""
        return zlib.crc32(self.label.encode(errors="replace")) % HUES


@dataclass(frozen=True)
class HomeIcon:
    """A shortcut on the home screen. `tile`: its app; None for a link that the owner has added."""

    shortcut: Shortcut
    tile: Tile | None
    is_named: bool  # by the owner, whose spelling stays


def home_screen(cluster: ClusterView, tiles: Sequence[Tile], by_app: Mapping[str, list[Shortcut]]) -> list[HomeIcon]:
    """Return the icons in the order of their labels. `by_app`: the result of `of_tile` for each of the tiles."""
    settings = cluster.site.dashboard.tiles
    usual: list[tuple[Shortcut, Tile | None]] = [(item, tile) for tile in tiles for item in by_app[tile.name]]
    usual += [(Shortcut(label, ""), None) for label in _without_app(cluster, by_app)]
    # If no manager knows the URLs, the icons at least show which apps still run.
    knows_urls = cluster.reporting_manager or cluster.last_known
    icons = []
    for shortcut, tile in usual:
        own = settings.get(shortcut.label) or TileOutline()
        url = own.url if own.url.startswith(("http://", "https://")) else shortcut.url
        if not own.hidden and (url or (tile and not knows_urls)):
            icons.append(HomeIcon(Shortcut(own.name or shortcut.label, url), tile, is_named=bool(own.name)))
    return sorted(icons, key=lambda icon: icon.shortcut.label.casefold())


def unused_settings(cluster: ClusterView, by_app: Mapping[str, list[Shortcut]]) -> list[str]:
    """Return the keys of `dashboard.tiles` that have no effect, as after a typing error."""
    if not cluster.reporting_manager:
        return []
    return [label for label in _without_app(cluster, by_app) if not cluster.site.dashboard.tiles[label].url]


def _without_app(cluster: ClusterView, by_app: Mapping[str, list[Shortcut]]) -> list[str]:
    labels = {shortcut.label for shortcuts in by_app.values() for shortcut in shortcuts}
    return sorted(cluster.site.dashboard.tiles.keys() - labels)


def of_tile(tile: Tile, domain: str, page_host: str) -> list[Shortcut]:
    """Return at least one shortcut. NAME.local and NAME.DOMAIN share one.

    The URLs at the owner's own proxy replace the app's usual name, and any name with the same first label.

    :param domain: the site's, or ""
    :param page_host: the name under which the page was opened. A device that uses the domain may be unable to resolve
        .local names, as on a VPN, or to trust their certificate
    """
    preferred = f".{domain}" if page_host.endswith(f".{domain}") else ".local"
    urls: dict[str, str] = {}
    for url in sorted(tile.urls, key=lambda url: (not urlsplit(url).netloc.endswith(preferred), len(url))):
        name = urlsplit(url).netloc.removesuffix(f".{domain}").removesuffix(".local")
        urls.setdefault(name, url)
    if tile.proxied:
        urls.pop(host_name(tile.name), None)
        urls |= {_label(url): url for url in sorted(tile.proxied, key=len, reverse=True)}  # the shortest stays
    if len(urls) > 1:
        return [Shortcut(name, url) for name, url in sorted(urls.items())]
    return [Shortcut(tile.name, next(iter(urls.values()), ""))]


def _label(url: str) -> str:
    """Return the first part of a URL's path, or else of its host name."""
    parts = urlsplit(url)
    return parts.path.strip("/").partition("/")[0].lower() or parts.netloc.removeprefix("www.").partition(".")[0]
