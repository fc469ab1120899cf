"""The site file: the YAML description of a cluster, shared by the workstation and Salt's pillar."""

from rpiomega.site.errors import Problem, SiteError
from rpiomega.site.load import load
from rpiomega.site.schema import Site, SiteNode

__all__ = ["Problem", "Site", "SiteError", "SiteNode", "load"]
