"""Resolve ``*.consul`` on the node itself, by forwarding the domain from systemd-resolved to the Consul agent."""

from omega.core import files

PORT = 8600
# DNS= accepts a port since systemd 246; `~` makes it a routing domain, not a search domain (resolved.conf(5)).
DROP_IN = f"# Managed by Salt, salt/consul/resolver.sls.\n[Resolve]\nDNS=127.0.0.1:{PORT}\nDomains=~consul\n"
SERVICE = "systemd-resolved"


@files.disk_errors_returned
def forwarded(name):
    """
    Ensure that systemd-resolved forwards ``*.consul`` to the Consul agent. Fails if systemd-resolved is not running.

    :param name: path of the drop-in file
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": f"{SERVICE} forwards *.consul to Consul"}
    if not __salt__["service.status"](SERVICE):
        comment = (
            f"{__opts__['id']} does not run {SERVICE}, so consul.dns cannot be set up here: install it, or let your "
            f"resolver forward the domain (dnsmasq: server=/consul/127.0.0.1#{PORT}), or set consul.dns: false. "
            f"127.0.0.1:{PORT} answers DNS queries either way"
        )
        return {**ret, "result": False, "comment": comment}
    return _ensure_drop_in(ret, DROP_IN)


@files.disk_errors_returned
def absent(name):
    """
    Ensure that systemd-resolved does not forward ``*.consul``.

    :param name: path of the drop-in file
    """
    ret = {"name": name, "result": True, "changes": {}, "comment": f"{SERVICE} does not forward *.consul"}
    return _ensure_drop_in(ret, None)


def _ensure_drop_in(ret, text):
    path = ret["name"]
    previous = files.read(path)
    if previous == text:
        return ret
    ret["changes"] = {path: "write" if text else "remove"}
    if __opts__["test"]:
        return {**ret, "result": None, "comment": f"would {ret['changes'][path]} {path} and restart {SERVICE}"}
    _write_or_remove(path, text)
    if __salt__["service.status"](SERVICE) and not __salt__["service.restart"](SERVICE):
        # Roll back: the node has no DNS without its resolver, and the next run tries again.
        _write_or_remove(path, previous)
        outcome = (
            "and it runs again" if __salt__["service.restart"](SERVICE) else "but it does not start with that either"
        )
        problem = f"{SERVICE} did not start {'with' if text else 'without'} {path}"
        comment = f"{problem}; the previous configuration was restored, {outcome}: see `journalctl -u {SERVICE}`"
        return {**ret, "result": False, "changes": {}, "comment": comment}
    return {**ret, "comment": f"{path}: {ret['changes'][path]}, {SERVICE} restarted"}


def _write_or_remove(path, text):
    if text:
        files.write(path, text)
    else:
        files.remove(path)
