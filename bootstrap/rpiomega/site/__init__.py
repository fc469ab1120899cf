"""The site file: the YAML description of a cluster, shared by the workstation and Salt's pillar."""

from rpiomega.site.errors import Problem, SiteError
from rpiomega.site.load import load
from rpiomega.site.schema import Node, Site

__all__ = ["Node", "Problem", "Site", "SiteError", "load"]
