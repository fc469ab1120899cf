"""The section `dashboard` of the site file."""

from __future__ import annotations

from pydantic import Field

from rpiomega.site.values import Line, Link, Section, TileKey


class TileSettings(Section):
    """A tile. NAME is its usual label, which is the name of its app or route; any other NAME with a `url` adds one."""

    name: Line = Field("", description="Label; empty: NAME.")
    url: Link = Field("", description="What the tile opens; empty: its app's route.")
    hidden: bool = Field(False, description="Leave it off the home screen. Its app still counts in the summary.")


class Dashboard(Section):
    """The home screen at https://CLUSTER.local. `ingress.dashboard` says who may see it."""

    tiles: dict[TileKey, TileSettings] = Field({}, description="The tiles that you rename, hide or add.")
