"""The `rpiomega` command, and `python -m rpiomega`."""

from __future__ import annotations

import gc
import os
import signal
import sys

# These modules of the standard library have `lazy import` statements, which a filter also decides about.
_LAZY_BY_DESIGN = {"concurrent.futures", "difflib", "pathlib", "tokenize", "traceback"}


def import_lazily() -> None:
    """From now on, rpiomega's own modules import a name when they first use it (PEP 810).

    A command needs a small part of what its modules import. The keyword `lazy` is no option, because nodes run many of
    these modules with an older Python.
    """
    sys.set_lazy_imports_filter(_is_lazy)
    sys.set_lazy_imports("all")


def _is_lazy(importer: str | None, _imported: str, _names: object) -> bool:
    if importer == "rpiomega.site":  # the first import of its module `load` would replace its lazy function `load`
        return False
    if importer in _LAZY_BY_DESIGN:
        return True
    package = (importer or "").partition(".")[0]
    return package in ("omega", "rpiomega")  # a library may rely on the side effect of an import


def main() -> None:
    """Run the command. Until it is loaded, which takes a second on a slow machine, Ctrl-C ends it without a word."""
    if sys.getfilesystemencoding() != "utf-8":  # the paths and values of a Compose file are in UTF-8 in any locale
        os.execv(sys.executable, [sys.executable, "-X", "utf8", *sys.orig_argv[1:]])
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:  # else the caller ignores Ctrl-C
        signal.signal(signal.SIGINT, lambda *_: os._exit(130))
    # Imports create many objects and little garbage. pydantic would search all installed packages for plugins.
    gc.set_threshold(100_000)
    os.environ.setdefault("PYDANTIC_DISABLE_PLUGINS", "__all__")
    import_lazily()
    from rpiomega.commands import cli

    if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        cli.main()
    finally:
        gc.freeze()  # Python need not collect garbage before it exits


if __name__ == "__main__":
    main()
