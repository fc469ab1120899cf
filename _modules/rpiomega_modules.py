"""Identify the version of the formula's modules on this node."""

from omega.board.formula import package


def digest():
    """
    Return a digest of this node's synced modules, for comparison with the pillar key ``rpiomega_package:modules``.

    :return: a hexadecimal string that equals the pillar's if the modules are up to date

    CLI Example:

    .. code-block:: bash

        salt '*' rpiomega_modules.digest
    """
    return package.modules_digest(__opts__["extension_modules"])
