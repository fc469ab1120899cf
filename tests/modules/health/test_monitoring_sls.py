"""The state `monitoring`, compiled by Salt, and the files that it renders."""

import re

import formula_minion
import pytest
import salt.loader
import yaml

from omega.health.monitoring.settings import MonitoringSettings
from omega.system import schema

NODES = {
    "pi1": {"address": "10.0.0.1", "roles": ["master", "manager"]},
    "pi2": {"address": "10.0.0.2"},
    "vps": {"address": "172.16.0.9", "remote": True},
    "cloud-1": {"cloud": {"provider": "aws"}},  # has no instance
}
PACKAGES = ["prometheus", "prometheus-node-exporter"]
DROP_INS = [f"/etc/systemd/system/{name}.service.d/rpiomega.conf" for name in PACKAGES]
INSTALLED = ["/etc/rpiomega/monitoring/prometheus.yml", "/etc/rpiomega/metrics.json"]
PROGRAMS = [f"/usr/bin/{name}" for name in PACKAGES]


@pytest.fixture
def compile_sls(tmp_path, machine_grains):
    """compile_sls(sls, node, existing paths, **site) returns the chunks; `text` of a chunk renders its template."""

    def compile_sls(sls, name, existing=(), **site):
        root = tmp_path / "salt"
        opts = formula_minion.options(tmp_path)
        # The probes at render time would otherwise look at this machine.
        for path in (formula_minion.ROOT / "salt/monitoring").glob("*.*"):
            probe = r"salt\['file\.\w+_exists'\]\(([^)]*)\)"
            (root / "monitoring").mkdir(parents=True, exist_ok=True)
            (root / "monitoring" / path.name).write_text(re.sub(probe, r"((\1) in pillar.existing)", path.read_text()))
        opts.update(id=name, grains={**machine_grains, "id": name})
        opts["file_roots"] = {"base": [str(root), *opts["file_roots"]["base"]]}
        opts["pillar"] = {"rpiomega": {"cluster": "omega", "nodes": NODES, **site}, "existing": list(existing)}
        functions = salt.loader.minion_mods(opts, utils=salt.loader.utils(opts))
        chunks = functions["state.show_low_sls"](sls)
        assert all(isinstance(chunk, dict) for chunk in chunks), chunks

        def text(state_id):
            (chunk,) = (chunk for chunk in chunks if chunk["__id__"] == state_id)
            template = (formula_minion.ROOT / "salt" / chunk["source"].removeprefix("salt://")).read_text()
            return functions["file.apply_template_on_contents"](template, "jinja", chunk["context"], None, "base")

        return chunks, text

    return compile_sls


def names(chunks, function):
    matching = [chunk for chunk in chunks if f"{chunk['state']}.{chunk['fun']}" == function]
    return sorted(name for chunk in matching for name in chunk.get("pkgs", [chunk["name"]]))


def test_a_site_that_never_had_monitoring_has_no_states(compile_sls):
    assert compile_sls("monitoring", "pi1")[0] == []


def test_prometheus_runs_on_the_master_unless_the_site_names_a_node(compile_sls):
    assert names(compile_sls("monitoring", "pi1", monitoring={})[0], "pkg.installed") == [*PACKAGES, "rsync"]
    chunks, _ = compile_sls("monitoring", "pi1", INSTALLED + DROP_INS + PROGRAMS, monitoring={"node": "pi2"})
    assert names(chunks, "pkg.installed") == ["prometheus-node-exporter"]
    assert names(chunks, "pkg.purged") == ["prometheus"]


def test_without_a_history_only_the_collector_runs_and_sends_the_alerts(compile_sls):
    existing = [*INSTALLED, *DROP_INS, *PROGRAMS, "/etc/systemd/system/rpiomega-node-exporter.service"]
    chunks, _ = compile_sls("monitoring", "pi1", existing, monitoring={"history": False, "alerts": {"ntfy": "url"}})
    assert (names(chunks, "pkg.installed"), names(chunks, "pkg.purged")) == ([], PACKAGES)
    (written,) = [chunk["dataset"] for chunk in chunks if chunk["__id__"] == "monitoring.collector.settings"]
    settings = schema.decode(MonitoringSettings, written, "metrics.json")
    assert (settings.history, settings.backup_alerts.cluster) == ("", "omega")


def test_no_package_is_installed_before_the_drop_in_that_keeps_it_off_the_network(compile_sls):
    chunks, _ = compile_sls("monitoring", "pi1", monitoring={})
    installed_early = [chunk for chunk in chunks if chunk.get("aggregate")]
    assert not set(PACKAGES) & set(names(installed_early, "pkg.installed"))


def test_only_packages_that_rpiomega_installed_are_disabled_and_removed(compile_sls):
    assert set(DROP_INS) <= set(names(compile_sls("monitoring", "pi1", monitoring={})[0], "file.managed"))
    assert not set(DROP_INS) & set(names(compile_sls("monitoring", "pi1", PROGRAMS, monitoring={})[0], "file.managed"))
    assert names(compile_sls("monitoring", "pi1", INSTALLED + PROGRAMS)[0], "pkg.purged") == []
    chunks, _ = compile_sls("monitoring", "pi1", INSTALLED + PROGRAMS + DROP_INS, packages={"extra": ["prometheus"]})
    assert names(chunks, "pkg.purged") == ["prometheus-node-exporter"]


def test_targets_follow_the_site_and_a_worker_cannot_report_for_the_cluster(compile_sls):
    _, text = compile_sls("monitoring", "pi2", monitoring={"node": "pi2"})
    jobs = yaml.safe_load(text("monitoring.prometheus.config"))["scrape_configs"]
    targets = {
        (target["labels"]["node"], target["labels"]["role"], *target["targets"])
        for job in jobs
        for target in job["static_configs"]
    }
    assert targets == {
        ("pi1", "manager", "10.0.0.1:19100"),
        ("pi2", "worker", "10.0.0.2:19100"),
        ("vps", "worker", "172.16.0.9:19100"),
    }
    reference = (formula_minion.ROOT / "docs/how-to/monitoring.md").read_text().split("## From managers")
    of_nodes, of_cluster = (set(re.findall(r"`((?:node|rpiomega)_\w+)`", part)) for part in reference)
    candidates = of_nodes | of_cluster | {"up", "ALERTS"}
    kept = {
        job["job_name"]: {name for name in candidates if re.fullmatch(job["metric_relabel_configs"][0]["regex"], name)}
        for job in jobs
    }
    assert kept == {"worker": of_nodes, "manager": of_nodes | of_cluster}

    # The tests of the alerts bypass the scrape, and would not miss a dropped label.
    for job in jobs:
        tables = "".join(reference) if job["job_name"] == "manager" else reference[0]
        cells = re.findall(r"^\| `(?:node|rpiomega)_[^|]*\|([^|]*)\|", tables, re.MULTILINE)
        assert set(re.findall(r"\w+", " ".join(cells))) <= set(job["metric_relabel_configs"][-1]["regex"].split("|"))


def test_the_firewall_of_a_remote_node_admits_only_the_monitoring_node(compile_sls):
    _, text = compile_sls("firewall", "vps", monitoring={"node": "pi2"})
    rules = [line.strip() for line in text("firewall.ruleset").splitlines()]
    assert rules.index("tcp dport 19100 ip saddr != 10.0.0.2 drop") < rules.index("jump accept_cluster")
    assert "ip saddr 10.0.0.2 tcp dport 19100 accept" in rules
    assert "19100" not in compile_sls("firewall", "vps")[1]("firewall.ruleset")
