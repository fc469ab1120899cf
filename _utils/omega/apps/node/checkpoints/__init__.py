"""
A checkpoint is the data of a stopped app, saved so that the version that wrote it can return to it.

`store` is the interface, `scope` decides which paths belong to the app alone, and `backends` has the three places.
"""
