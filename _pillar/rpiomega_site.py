"""External pillar that renders the owner's pillar: the folder ``pillar/`` beside the site file, with its own top file.

Master configuration::

    ext_pillar:
      - rpiomega_site: {folder: /srv/rpiomega/site}

As one of the ``pillar_roots``, its top file would replace the formula's, an error in it would block a restore, and Salt
would log the lines around that error, which may be secrets.
"""

import logging
import os
import re

import salt.pillar
from salt.exceptions import SaltRenderError

RESERVED_PREFIX = "rpiomega"
# Salt's messages that name only an SLS (salt/pillar/__init__.py). Others may quote the file.
HARMLESS = re.compile(r"Specified SLS '[^']*' .*|SLS '[^']*' does not render to a dictionary")


def ext_pillar(minion_id, pillar, folder):
    """Return the owner's pillar for ``minion_id``.

    :param minion_id: the minion's ID, authenticated by its accepted key
    :param pillar: the pillar so far. With ``rpiomega_only``, from the command line, the result is empty
    :param folder: has the master's copy of ``salt/`` and ``pillar/``
    :return: the owner's keys, and ``rpiomega_site_top``: whether salt/top.sls is to include the owner's top file
    :raises SaltRenderError: a file does not render, or sets a key of rpiomega
    """
    if pillar.get("rpiomega_only"):
        return {}
    root = os.path.join(folder, "pillar")
    data = _render(minion_id, root) if os.path.exists(os.path.join(root, "top.sls")) else {}
    if errors := data.get("_errors"):
        raise SaltRenderError("; ".join(_describe(error, root) for error in errors))
    for key in data:
        if str(key).startswith(RESERVED_PREFIX):
            raise SaltRenderError(f"pillar/ sets the key {key}, which is reserved: rename it, or edit the site file")
    return {**data, "rpiomega_site_top": os.path.exists(os.path.join(folder, "salt", "top.sls"))}


def _render(minion_id, root):
    opts = {**__opts__, "pillar_roots": {"base": [root]}, "pillar": {}, "pillar_safe_render_error": False}
    previous = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        renderer = salt.pillar.Pillar(opts, opts["grains"], minion_id, "base")
        try:
            return renderer.compile_pillar(ext=False)
        finally:
            renderer.destroy()
    finally:
        logging.disable(previous)


def _describe(error, root):
    """Return the file and the line of one of Salt's errors, without any text of the file."""
    if HARMLESS.fullmatch(error):
        return f"pillar/: {error}"
    sls = re.search(r"SLS '?([\w./-]+)", error.partition("\n")[0])
    name = sls[1].replace(".", "/") if sls else "top"
    file = f"{name}.sls" if os.path.exists(os.path.join(root, f"{name}.sls")) else f"{name}/init.sls"
    line = re.search(r"[;,] line (\d+)", error)
    location = f"pillar/{file}, line {line[1]}" if line else f"pillar/{file}"
    return f"{location}: invalid YAML or Jinja; correct it, then run `rpiomega apply`"
