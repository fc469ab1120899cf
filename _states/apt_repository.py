"""Manage a vendor's apt repository whose signing key is pinned by fingerprint, and check apt's origins."""

import os

from omega.system import apt, apt_sources, mask, openpgp, vendor
from omega.system import files as core_files

KEYRINGS = apt_sources.KEYRINGS


def __virtual__():
    return os.path.isdir("/etc/apt") or (False, "apt_repository: this system has no apt")


@core_files.disk_errors_returned
def present(name, uri, suite, components, key_url, fingerprint, refresh=True, also=()):
    """
    Ensure that a deb822 source signed by exactly one key is the only source of its packages.

    The key is downloaded only if it is missing or different. Other entries for the same repository are removed, with a
    backup, because apt rejects all sources if two entries name different keys. If apt rejects the source or cannot
    reach it, all files are restored: otherwise every later `apt-get update` would fail.

    :param name: base name of the source and key files
    :param uri: the repository's URL
    :param suite: the distribution's code name
    :param components: list, such as ``[stable]``
    :param key_url: URL of the public key, ASCII-armored or binary
    :param fingerprint: 40 hex digits of the primary key, spaces allowed
    :param refresh: update the package lists after a change
    :param also: other ``host/path`` prefixes that serve the same packages, such as former addresses
    :return: a state result; ``changes`` has an entry for each file
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": f"{name} is configured"}
    fingerprint = fingerprint.replace(" ", "").upper()
    key_file = f"{KEYRINGS}/{name}.asc"
    stanza = apt_sources.stanza(uri, suite, components, [__grains__["osarch"]], key_file)
    current_key = core_files.read(key_file)
    key = _pinned_key(current_key, fingerprint)
    change = _plan(name, stanza, [uri], key_file, also)
    if key is None or key != current_key:
        ret["changes"][key_file] = fingerprint
    ret["changes"].update({path: _describe_change(path, text, uri) for path, text in change.files.items()})
    if not ret["changes"]:
        return ret
    if __opts__["test"]:
        comment = "; ".join([f"would write {', '.join(ret['changes'])}", *change.remarks])
        return {**ret, "result": None, "comment": comment}
    if key is None:
        try:
            key = openpgp.armored(vendor.signing_key(key_url, fingerprint))
        except vendor.InstallError as error:
            return {**ret, "result": False, "changes": {}, "comment": f"{name}'s signing key: {error}"}
    texts = {key_file: key, **change.files}
    modes = change.modes(texts)
    previous = _write(texts, modes)
    output = _refresh() if refresh else ""
    error = _source_error(output, uri)
    if error:
        _write(previous, modes)
        # apt has deleted the package lists of the former sources.
        _refresh()
        comment = f"{name}: apt rejects {mask.masked(uri)} {suite}: {error}; the previous files were restored"
        return {**ret, "result": False, "changes": {}, "comment": comment}
    return {**ret, "comment": "; ".join([f"{name} configured{_other_sources_note(output)}", *change.remarks])}


@core_files.disk_errors_returned
def absent(name, refresh=True):
    """
    Ensure that a repository's source and key are absent. Entries that rpiomega did not write are kept.

    :param name: base name of the source and key files
    :param refresh: update the package lists after a change
    :return: a state result; ``changes`` has an entry for each file
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": f"{name} is not configured"}
    key_file = f"{KEYRINGS}/{name}.asc"
    change = _plan(name, None, [], key_file, ())
    remaining = {**apt_sources.read(), **change.files}
    # Docker's install guide uses the same path for its key, and a source entry that stays may refer to it.
    if os.path.exists(key_file) and not any(key_file in (text or "") for text in remaining.values()):
        change.files[key_file] = None
    ret["changes"] = {path: "removed" if text is None else "entry removed" for path, text in change.files.items()}
    if not change.files:
        return ret
    if __opts__["test"]:
        return {**ret, "result": None, "comment": f"would remove {', '.join(change.files)}"}
    _write(change.files, change.modes(change.files))
    return {**ret, "comment": f"{name} removed{_other_sources_note(_refresh() if refresh else '')}"}


def origin_available(name, patterns):
    """
    Check that apt has a source from one of the given origins. If not, update the package lists and check again.

    unattended-upgrades reports success even if none of its origins matches a source.

    :param name: description of the source, for the comment
    :param patterns: list of ``Origins-Pattern`` entries, such as ``origin=Debian,codename=${distro_codename}-security``
    :return: a state result without changes
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": f"apt has a source of {name}"}
    codename = __grains__["oscodename"]

    def available():
        return apt_sources.has_origin(apt.run("apt-cache", "policy").stdout, patterns, codename)

    if available():
        return ret
    if __opts__["test"]:
        return {**ret, "result": None, "comment": f"would update the package lists to find a source of {name}"}
    output = _refresh()
    if available():
        return ret
    hint = apt.summary(output) if output else f"add the suite {codename}-security to /etc/apt/sources.list.d"
    return {**ret, "result": False, "comment": f"{__opts__['id']}: apt has no source of {name}: {hint}"}


def _plan(name, stanza, uris, key_file, also):
    """Return the Change of the system's sources."""
    own = f"{apt_sources.PARTS}/{name}.sources"
    return apt_sources.replace(apt_sources.read(), own, stanza, uris, key_file, also)


def _describe_change(path, text, uri):
    if path.endswith(".save"):
        return "backup"
    return "removed" if text is None else mask.masked(uri)


def _write(files, modes):
    """Write ``{path: text}``, where None removes the file. Return the previous contents in the same form."""
    previous = {path: core_files.read(path) for path in files}
    for path, text in files.items():
        if text is None:
            core_files.remove(path)
        else:
            core_files.write(os.path.realpath(path), text, modes[path])
    return previous


def _refresh():
    """Update the package lists. Return apt's output on failure, otherwise ""."""
    try:
        return apt.update()
    except apt.AptError as error:
        return f"E: {error}"


def _source_error(output, uri):
    """Return apt's error for this repository, with a hint; "" if only other sources failed, or none."""
    lines = [line for line in output.splitlines() if line.startswith(("E: ", "W: ")) and _mentions(line, uri)]
    # An unreadable source list breaks every apt call, so it counts even if the faulty entry is not ours.
    if not lines and "list of sources could not be read" not in output:
        return ""
    return apt.summary("\n".join(lines) or output)


def _mentions(line, uri):
    """Return whether a line of apt's output names this repository or a file in it."""
    normal = apt_sources.normal(uri)
    words = (word.strip("'\",") for word in line.split())
    return any(f"{apt_sources.normal(word)}/".startswith(f"{normal}/") for word in words if ":" in word)


def _other_sources_note(output):
    return f", but apt rejects another source: {apt.summary(output)}" if output else ""


def _pinned_key(text, fingerprint):
    """Return the key in ASCII armor if a key file's text has the pinned key and no other, else None."""
    try:
        return openpgp.armored(openpgp.pinned(os.fsencode(text or ""), fingerprint))
    except openpgp.SigningKeyError:
        return None
