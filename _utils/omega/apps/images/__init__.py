"""The images of an app on its node: their registries, tags, versions and sizes."""
