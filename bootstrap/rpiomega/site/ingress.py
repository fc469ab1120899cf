"""The section `ingress` of the site file."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from rpiomega.site.values import AcmeServer, Address, DnsProvider, Domain, Email, Image, Section, SourceNetwork, Url


class Acme(Section):
    """A wildcard certificate for `ingress.domain` by the DNS challenge. `rpiomega certificate` sets it up."""

    email: Email = Field("", description="Contact of the ACME account. Setting it accepts the server's terms.")
    server: AcmeServer = Field(
        "https://acme-v02.api.letsencrypt.org/directory", description="Directory URL of the ACME server."
    )
    provider: DnsProvider = Field("", description="DNS provider of the domain, by its code in lego.")
    resolvers: list[Address] = Field(
        ["9.9.9.9", "1.1.1.1"],
        description="Resolvers with which lego finds the domain's zone and name servers; empty: the master's own.",
    )
    mirror: Url = Field(
        "",
        description="Base URL of `vVERSION/lego_vVERSION_linux_ARCHITECTURE.tar.gz`; empty: lego's GitHub releases.",
    )


class Ingress(Section):
    """Traefik on every manager, which routes HTTPS requests to services by name."""

    address: Address = Field("", description="Unused address in the nodes' network for the apps; unset: no ingress.")
    domain: Domain = Field("", description="Your own domain: services are also NAME.DOMAIN.")
    acme: Acme = Acme()
    dashboard: Literal["private", "public"] = Field(
        "private", description="Whether the page at https://CLUSTER.local asks private clients for a password."
    )
    private_networks: list[SourceNetwork] = Field(
        [],
        description="Clients that reach every route, besides the nodes' network and the private address ranges. "
        "Tailscale or NetBird on a node itself needs the addresses of your devices here.",
    )
    image: Image = Field("traefik:v3.7.20", description="Traefik's image; Docker 29 requires 3.6.1 or newer.")
