"""Sections of the site file for the software on the nodes."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import Discriminator, Field, Tag

from rpiomega.site.values import (
    AccountFile,
    Architecture,
    Branch,
    DaemonValue,
    DockerVersion,
    Duration,
    Fingerprint,
    Folder,
    Image,
    Line,
    LocalFile,
    Mirror,
    Package,
    Registry,
    Remote,
    Role,
    SaltVersion,
    Section,
    Signer,
    Subnet,
    Url,
)

# With a discriminator, pydantic reports only the errors of the form that the value has. The tags are
# among the LOCATION_MARKERS.
ArchitectureFiles = Annotated[
    Annotated[LocalFile, Tag("[single]")] | Annotated[dict[Architecture, LocalFile], Tag("[mapping]")],
    Discriminator(lambda value: "[mapping]" if isinstance(value, dict) else "[single]"),
]


class SaltRepository(Section):
    """The apt repository for `onedir`: the Salt project's, or a mirror."""

    uri: Url = Field("https://packages.broadcom.com/artifactory/saltproject-deb/", description="Repository URL.")
    key_url: Url = Field(
        "https://packages.broadcom.com/artifactory/api/security/keypair/SaltProjectKey/public",
        description="URL of the signing key.",
    )
    fingerprint: Fingerprint = Field(
        "10857FFDD3F91EAE577A21D664CBBC8173D76B3F", description="Fingerprint of the only trusted signing key."
    )


class DockerRepository(Section):
    """The apt repository for `vendor`: Docker's, or a mirror."""

    uri: Url = Field(
        "https://download.docker.com/linux", description="Repository URL; the distribution's name is appended."
    )
    key_url: Url = Field("https://download.docker.com/linux/debian/gpg", description="URL of the signing key.")
    fingerprint: Fingerprint = Field(
        "9DC858229FC7DD38854AE2D88D81803C0EBFCD88", description="Fingerprint of the only trusted signing key."
    )


class Salt(Section):
    """The Salt installation."""

    version: SaltVersion = Field(
        "3008",
        description='`"3008"`: the latest point release, with pip the one in the lock file; `"3008.3"`: exactly this '
        "one, with pip only if it is in the lock file.",
    )
    source: Literal["auto", "onedir", "pip"] = Field(
        "auto",
        description="`onedir`: official packages (arm64, amd64); `pip`: a virtual environment; `auto`: `onedir` if "
        "available.",
    )
    repository: SaltRepository = SaltRepository()


class Docker(Section):
    """Docker Engine."""

    source: Literal["vendor", "distribution"] = Field(
        "vendor", description="`vendor`: Docker's apt repository; `distribution`: the distribution's package."
    )
    version: DockerVersion = Field(
        "",
        description="Pinned version, for `vendor` only: `28.5.1`, or the latest of `28.5` or `28`; empty: the latest "
        "at installation, not pinned.",
    )
    repository: DockerRepository = DockerRepository()
    allow_downgrade: bool = Field(
        False, description="Allow an older engine to use a newer engine's data, which Docker does not support."
    )
    mirrors: list[Mirror] = Field([], description="Docker Hub mirrors (`registry-mirrors`).")
    insecure_registries: list[Registry] = Field(
        [], description="Registries without a trusted certificate (`insecure-registries`)."
    )
    data_root: Folder = Field(
        "", description="Directory for images, containers and volumes, on a separate disk; empty: /var/lib/docker."
    )
    daemon: dict[Line, DaemonValue] = Field(
        {},
        description="Settings merged into /etc/docker/daemon.json; null leaves a key unmanaged. Logs default to "
        "json-file, three files of 10 MB.",
    )
    unused_images: int = Field(
        30,
        ge=0,
        le=3650,
        description="Days after which an unused image is removed, provided that its registry still has it; 0: never.",
    )


class Snapshots(Section):
    """Local Consul snapshots on the master."""

    every: int = Field(24, ge=0, le=720, description="Interval in hours; 0: disabled.")
    keep: int = Field(14, ge=1, le=1000, description="Number of snapshots to keep.")


class Consul(Section):
    """The Consul agent, a container on every node."""

    image: Image = Field("hashicorp/consul:1.22.7", description="Image, as `NAME:TAG` or `NAME:TAG@sha256:DIGEST`.")
    archive: ArchitectureFiles = Field(
        "",
        description="`docker save` archive of the image, relative to the site file, for offline sites. For mixed "
        "boards, one per architecture: `{arm64: consul-arm64.tar, armhf: consul-armhf.tar}`.",
    )
    allow_unsupported_upgrade: bool = Field(
        False,
        description="Allow a downgrade, or an upgrade across more releases than HashiCorp supports.",
    )
    snapshots: Snapshots = Snapshots()
    raft_multiplier: int = Field(
        5,
        ge=1,
        le=10,
        description="Scales Raft's election timeouts: 1 on a reliable wired network, otherwise 5.",
    )

    @property
    def archives(self) -> dict[tuple[str, ...], str]:
        """The path of each archive, by the key path that names it."""
        if isinstance(self.archive, str):
            return {("consul", "archive"): self.archive} if self.archive else {}
        return {("consul", "archive", architecture): path for architecture, path in self.archive.items() if path}


class B2(Section):
    """The `b2` command on every node."""

    enabled: bool = Field(True, description="Install the command; false removes the credentials but keeps the command.")
    endpoint: Url = Field("", description="API URL of a compatible service; empty: Backblaze.")
    credentials: dict[Line, AccountFile] = Field(
        {},
        description='Credentials file per node (`"*"`: all other nodes) in the master\'s /etc/rpiomega/secrets/b2: '
        "mode 0600, with the lines `key_id: ...` and `key: ...`.",
    )


class Packages(Section):
    """Additional Debian packages."""

    extra: list[Package] = Field([], description="Packages for every node.")
    roles: dict[Role, list[Package]] = Field({}, description="Packages per role.")


class Formula(Section):
    """The git source of the master's copy of the formula."""

    remote: Remote = Field("", description="Git remote; empty: the commit that `rpiomega up` or `apply` uploads.")
    branch: Branch = Field("main", description="Branch or tag.")
    signers: list[Signer] = Field(
        [],
        description="Public keys, one of which must have signed the commit; empty: no verification. Required for an "
        "`http://` or `git://` remote.",
    )
    every: int = Field(0, ge=0, le=10080, description="Fetch interval in minutes; 0: only on `state.apply`.")


class SwarmTimeouts(Section):
    """Seconds that a node waits while the swarm forms."""

    bootstrap: int = Field(
        900, ge=30, le=3600, description="For the first manager, which may still be installing Docker."
    )
    promote: int = Field(120, ge=30, le=3600, description="For its promotion, on a node with the role manager.")


class SwarmSpec(Section):
    """Swarm-wide settings. Settings without a value are unmanaged."""

    task_history: int | None = Field(
        None, ge=-1, le=10000, description="Finished tasks to retain per service slot; -1: all."
    )
    dispatcher_heartbeat: Duration | None = Field(None, description="Interval of the nodes' heartbeats.")
    cert_expiry: Duration | None = Field(
        "3650d", description="Validity of node certificates; at least one hour. A node may be off for a fifth of it."
    )


class Swarm(Section):
    """Docker Swarm."""

    enabled: bool = Field(True, description="Form a swarm.")
    timeouts: SwarmTimeouts = SwarmTimeouts()
    min_free_mb: int = Field(
        500, ge=0, le=1000000, description="Free disk space in MiB that a join or promotion requires."
    )
    default_addr_pool: list[Subnet] = Field(
        [],
        description="Address pools for overlay networks (new swarm only); empty: "
        "[outside the LAN](states.md#address-ranges).",
    )
    spec: SwarmSpec = SwarmSpec()
    labels: Literal["merge", "replace"] = Field(
        "merge",
        description="`merge`: keep node labels that were set by hand; `replace`: remove them.",
    )


class Sources(Section):
    """Proxies, mirrors and certificate authorities, configured before the first download."""

    apt_proxy: Url = Field("", description="apt proxy, as http://HOST:PORT.")
    pip_index: Url = Field("", description="Simple index URL of a PyPI mirror.")
    ca_bundle: LocalFile = Field("", description="PEM file with additional CA certificates, relative to the site file.")
