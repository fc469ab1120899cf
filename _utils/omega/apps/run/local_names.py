"""
Lets the containers of an app call https://NAME.local: gives them the node's resolver, and the cluster's CA.

Both are added on the node, so a version is the same on all nodes. salt/names/resolver.sls installs them.
"""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Callable
from typing import Any

from omega.apps.model import naming
from omega.apps.model.version import AppVersion
from omega.system import files, service_data

CA = "/etc/rpiomega/resolver/ca.pem"  # exists if the site has an ingress, and this node a resolver
RESOLVER = "169.254.53.53"  # names.resolver in salt/rpiomega/defaults.yaml
PUBLIC_CAS = "/etc/ssl/certs/ca-certificates.crt"
OWN, BUNDLE = "ca.crt", "ca-bundle.crt"  # in the app's gate
# SSL_CERT_FILE is for OpenSSL, curl and Go. It replaces the image's public CAs, as REQUESTS_CA_BUNDLE does for Python.
VARIABLES = {"SSL_CERT_FILE": BUNDLE, "REQUESTS_CA_BUNDLE": BUNDLE, "NODE_EXTRA_CA_CERTS": OWN}
# {one of VARIABLES: another that it would override}. Python's Requests falls back to curl's variable.
OVERRIDES = {"REQUESTS_CA_BUNDLE": "CURL_CA_BUNDLE"}
# Where Debian and Alpine, Alpine's OpenSSL, and Red Hat have the bundle that SSL_CERT_FILE replaces.
DEFAULT_BUNDLES = (PUBLIC_CAS, "/etc/ssl/cert.pem", "/etc/pki/tls/certs/ca-bundle.crt")
Service = dict[str, Any]


def write_certificates(app: str) -> None:
    """Write the CA, alone and with the public CAs, to the open gate of an app."""
    if own := files.read(CA):
        files.write(f"{naming.gate_of(app)}/{OWN}", own)
        files.write(f"{naming.gate_of(app)}/{BUNDLE}", (files.read(PUBLIC_CAS) or "") + own)


def added_to(
    version: AppVersion, driver_of: Callable[[str], str], environment_of: Callable[[Service], dict[str, str]]
) -> AppVersion:
    """
    Return a version whose services use the resolver and the CA, unless they or their images have such settings.

    :param driver_of: returns the driver of an external network
    :param environment_of: returns the variables that the image of a service sets
    """
    if not os.path.exists(CA):
        return version

    def is_bridge(network: dict[str, Any]) -> bool:
        return (driver_of(network["name"]) if network.get("external") else network.get("driver", "bridge")) == "bridge"

    services = {}
    for name, service in version.services.items():
        # A VPN client and a container on a macvlan do not send their queries through the node.
        uses_node = "NET_ADMIN" not in {capability.removeprefix("CAP_") for capability in service.get("cap_add", [])}
        uses_node &= all(is_bridge(version.compose["networks"][key]) for key in service.get("networks", {}))
        dns = {"dns": [RESOLVER]} if uses_node and service.get("network_mode", "host") == "host" else {}
        own = service.get("environment", {})
        added = _variables(service, environment_of(service) | own)
        services[name] = {**dns, **service, "environment": added | own}
    return dataclasses.replace(version, compose={**version.compose, "services": services})


def _variables(service: Service, present: dict[str, str]) -> dict[str, str]:
    """Return those of VARIABLES that replace no CA of a service. `present`: its variables, and those of its image."""
    names = [name for name in VARIABLES if name not in present and OVERRIDES.get(name) not in present]
    targets = [mount["target"] for mount in service["volumes"]]
    if any(service_data.within(bundle, target) for bundle in DEFAULT_BUNDLES for target in targets):
        names = [name for name in names if name != "SSL_CERT_FILE"]
    return {name: f"{naming.GATE}/{VARIABLES[name]}" for name in names}
