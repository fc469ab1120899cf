"""The ordinary clusters, from whose saves the lab files start. None has apps; `b2` includes a first backup."""

from lab_cluster import Cluster

from rpiomega_lab import engine, lifecycle
from tests import saved_labs

SHAPES = {
    "managers": {"nodes": 3, "ingress": True, "b2": True},
    "workers": {"nodes": 4, "ingress": True, "b2": True},
    "pair": {"nodes": 2, "ingress": True, "b2": True},
    "plain": {"nodes": 3},
    "single": {"nodes": 1},
}


def start(shape):
    """Return the lab of a shape: a new copy of its save, healthy, and with the checkout's last commit applied."""
    blank = saved_labs.blank(shape, list(SHAPES).index(shape), **SHAPES[shape])

    def build():
        cluster = Cluster(lifecycle.up(engine.connect(), blank, print)).set_up()
        if blank.b2:
            cluster.must("backup", "now")  # until then `status` reports an error
        cluster.record_formula()
        return cluster.lab

    cluster = Cluster(saved_labs.start(shape, saved_labs.recipe_of(blank, __file__), build))
    cluster.resume()
    return cluster.lab
