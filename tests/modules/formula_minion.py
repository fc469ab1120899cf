"""A minion without a master that has this checkout's formula: for tests that compile its states."""

import pathlib

import salt.config

ROOT = pathlib.Path(__file__).resolve().parents[2]


def options(root):
    """Return its configuration, with all that it writes below the directory `root`."""
    opts = salt.config.minion_config(None)
    opts.update(
        file_client="local",
        root_dir=str(root),
        cachedir=str(root / "cache"),
        extension_modules=str(root / "extmods"),
        module_dirs=[str(ROOT)],
        file_roots={"base": [str(ROOT / "salt")]},
    )
    return opts
