"""The host names in Traefik's labels."""

import pytest

from omega.system import routes


@pytest.mark.parametrize(
    ("rule", "expected"),
    [
        ("Host(`shop.local`)", ["shop.local"]),
        ("Host(`b.local`, `a.local`)", ["a.local", "b.local"]),
        ('(Host("B.local.") || host( `a.local` )) && PathPrefix(`/api`)', ["a.local", "b.local"]),
        ("HostHeader(`a.local`) || Host(`a.local`)", ["a.local"]),
        ("!Host(`a.local`) && Host(`b.local`)", ["b.local"]),
        ("!(Host(`a.local`) || Host(`b.local`)) && Host(`c.local`)", ["c.local"]),
        ("HostRegexp(`^(a|b).local$`) || HostSNI(`a.local`)", []),
        ('Header(`X`, `Host("a.local")`)', []),
        ("Host(`*.local`, `../a`, `a b`, `-a.local`, `a.local\n`, `192.168.1.20`, `a.local:80`, ``)", []),
        (f"Host(`{'a' * 64}.local`, `{'a.' * 125}local`)", []),
        (")) Host(`a.local`", []),
    ],
)
def test_hosts_of_a_rule(rule, expected):
    assert routes.hosts({"Labels": {"traefik.http.routers.shop.rule": rule}}) == expected


def test_only_the_rules_of_http_routers_count():
    labels = {
        "traefik.http.routers.a.rule": "Host(`a.local`)",
        "traefik.HTTP.Routers.b.Rule": "Host(`b.local`)",
        "traefik.tcp.routers.c.rule": "Host(`c.local`)",
        "description": "Host(`d.local`)",
    }
    assert routes.hosts({"Labels": labels}) == ["a.local", "b.local"]
    assert routes.hosts({"Labels": None}) == []
