"""The code of an app that runs on a node. `omega.apps` has the map."""
