"""Requests the URLs at which the owner's own reverse proxy serves an app; see `omega.apps.records.proxied`."""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator
from dataclasses import dataclass

from omega.apps.records.record_store import AppRecord
from omega.apps.run import control, logs
from omega.apps.run.own_proxy import Reload, reload_proxy
from omega.apps.run.url_probe import request_all
from omega.apps.run.urls import Answer
from omega.plans.cluster import Cluster
from omega.system.errors import Failure, Refused

ANSWER_TIMEOUT = 60.0  # seconds for the URLs that must work
RELOAD_TIMEOUT = 3.0  # seconds in which nginx replaces its workers


@dataclass(frozen=True)
class _Proxy:
    """A deployed proxy, with an app's `urls` there. `address`: its own, or that of its node."""

    name: str
    node: str
    address: str
    urls: list[str]

    def request(self, cluster: Cluster, urls: list[str], timeout: float) -> dict[str, Answer]:
        """Return the answer for each of these URLs."""
        if not urls:
            return {}
        answers = cluster.query(cluster.manager, request_all, urls, self.address, timeout, True)
        return {url: answers.get(url, Answer(False, "no answer")) for url in urls}

    def reload(self, cluster: Cluster) -> Reload:
        """Call `reload_proxy`. A node that fails must not fail the change of another app."""
        if not cluster.placement.is_down(self.node):
            with contextlib.suppress(Failure):
                return cluster.call(self.node, reload_proxy, self.name)
        return Reload(is_running=False)


def working_urls(cluster: Cluster, record: AppRecord) -> list[str]:
    """Return those proxied URLs of an app that work now."""
    working = []
    for proxy in _proxies(cluster, record):
        working += [url for url, answer in proxy.request(cluster, proxy.urls, 0.0).items() if answer.works]
    return working


def reload_proxies(cluster: Cluster, record: AppRecord) -> None:
    """Tell an app's proxies that its containers may have other addresses."""
    with contextlib.suppress(Failure):
        for proxy in _proxies(cluster, record):
            proxy.reload(cluster)


def check(cluster: Cluster, record: AppRecord, required: Collection[str] | None) -> dict[str, Answer]:
    """
    Reload an app's proxies, and return the answer for each of its proxied URLs.

    The reload does not wait for a failure: a former address may now be that of another container, which answers.

    :param required: the URLs that must work; None for all whose proxy runs. The others only get a warning
    :raises Refused: ``no_answer``
    """
    answers = {item.url: Answer(True, f"not requested: cannot find the app {item.proxy}") for item in record.proxied}
    for proxy in _proxies(cluster, record):
        reload = proxy.reload(cluster)
        if required is None:
            needed = proxy.urls if reload.is_running else []
        else:
            needed = [url for url in proxy.urls if url in required]
        others = [url for url in proxy.urls if url not in needed]
        answers |= proxy.request(cluster, needed, ANSWER_TIMEOUT)
        answers |= proxy.request(cluster, others, RELOAD_TIMEOUT if reload.is_running else 0.0)

        if failed := [url for url in needed if not answers[url].works]:
            services = [item.service for item in record.proxied if item.url in failed]
            node = _node_of(cluster, record)
            cluster.show_service_logs(cluster.query(node, logs.last_lines, record.version.name, services))
            raise Refused("no_answer", _describe(proxy, failed, answers), _hint(proxy, reload))
        if failed := [url for url in others if not answers[url].works]:
            cluster.warn(f"warning: {_describe(proxy, failed, answers)}; {_hint(proxy, reload)}")
    return answers


def check_started(cluster: Cluster, record: AppRecord) -> None:
    """Call `check` after a start or a restart. While the owner has stopped a service, no URL has to work."""
    if record.proxied:
        state = cluster.query(_node_of(cluster, record), control.read_state, record.version.name)
        check(cluster, record, [] if state and state.is_stopped else None)


def _proxies(cluster: Cluster, record: AppRecord) -> Iterator[_Proxy]:
    """Yield those proxies of an app whose records can be read."""
    for name in dict.fromkeys(item.proxy for item in record.proxied):
        try:
            proxy = record if name == record.version.name else cluster.read_record(name)
        except Failure as error:
            cluster.warn(f"warning: the URLs that {name} serves are not checked: {error}")
            continue
        if isinstance(proxy, AppRecord):
            node = _node_of(cluster, proxy)
            if address := proxy.version.address or cluster.site.addresses.get(node):
                yield _Proxy(name, node, address, [item.url for item in record.proxied if item.proxy == name])


def _node_of(cluster: Cluster, record: AppRecord) -> str:
    """After a failover, the record of a replicated app names its former node."""
    holder = cluster.placement.holder(record.version.name) if record.version.replicate else ""
    return holder or record.node


def _describe(proxy: _Proxy, failed: list[str], answers: dict[str, Answer]) -> str:
    return "; ".join(f"{url} does not work through {proxy.name}: {answers[url].detail}" for url in failed)


def _hint(proxy: _Proxy, reload: Reload) -> str:
    if not reload.is_running:
        return f"{proxy.name} has no running container with port 80 or 443: see `rpiomega ps {proxy.name}`"
    if reload.error:
        return f"its nginx has not reloaded ({reload.error}): correct that, then run `rpiomega restart {proxy.name}`"
    return f"see `rpiomega logs {proxy.name}`, and `rpiomega help proxy its-host-names`"
