"""Scalar types of the site file, each with its pattern and the hint for an invalid value."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Any, Literal

from pydantic import AfterValidator, BaseModel, ConfigDict

from omega.board import authorized_keys
from omega.board.site import check
from omega.system import mask


class Section(BaseModel):
    """Base class of all sections. Unknown keys are errors, and types are not coerced: 3008 is not "3008"."""

    model_config = ConfigDict(extra="forbid", strict=True, frozen=True)


@dataclass(frozen=True)
class StringFormat:
    """A pydantic validator for strings that fully match `pattern`. `check.format_violation` has the rules.

    :param expected: noun phrase for error messages, such as "an IPv4 address"
    :param hint: how to write a valid value
    :param sensitive: an invalid value may contain a secret, so errors never show it
    :param max_bytes: maximum length in UTF-8; 0 for no limit
    :param ipv6: a value with a colon must be an IPv6 address or network, which a pattern cannot check well
    :param multiline: a value may have line breaks
    """

    pattern: str
    expected: str
    hint: str
    sensitive: bool = False
    max_bytes: int = 0
    ipv6: bool = False
    multiline: bool = False

    def __call__(self, value: Any) -> Any:
        if violation := check.format_violation(value, vars(self)):
            cause, hint = violation
            withheld = self.sensitive or mask.may_have_login(str(value))
            shown = "the value" if withheld else repr(value[:40])
            raise ValueError(f"{shown} {cause}|{hint}")
        return value


def _format(pattern: str, expected: str, hint: str, **options: Any) -> AfterValidator:
    """Return the validator for a `StringFormat` with these arguments."""
    pattern = pattern.replace(r"\d", "[0-9]")  # Python's \d also matches non-ASCII digits
    return AfterValidator(StringFormat(pattern, expected, hint, **options))


def _string(pattern: str, expected: str, hint: str, **options: Any) -> Any:
    """Return a string type that `_format` validates."""
    return Annotated[str, _format(pattern, expected, hint, **options)]


_BYTE = r"(25[0-5]|2[0-4]\d|1\d\d|[1-9]?\d)"
_OPENPGP = r"[\s\S]*-----BEGIN PGP PUBLIC KEY BLOCK-----[\s\S]*"
_OPENSSH = r"[^\s#]+\s.*\b(ssh|sk-ssh|ecdsa)-\S+\s+AAAA[\s\S]*"

Address = _string(rf"({_BYTE}\.){{3}}{_BYTE}", "an IPv4 address", "example: 192.168.1.10")
Name = _string(
    r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?", "a host name", "use 1 to 63 lowercase letters, digits and inner hyphens"
)
# Reject names of only digits and dots: ssh would read 192.168.57 as 192.168.0.57.
_HOST = rf"({_BYTE}\.){{3}}{_BYTE}|(?![0-9.]+$)[A-Za-z0-9]([A-Za-z0-9._-]{{0,251}}[A-Za-z0-9])?"
_IPV6 = r"(?=[^%]*:[^%]*:)[0-9A-Fa-f:.]+"
Host = _string(
    rf"|{_HOST}|{_IPV6}(%[A-Za-z0-9._-]+)?",
    "a host name or IP address",
    "omit user and port; set them in users.admin, users.port or your ssh_config",
    ipv6=True,
)
Interface = _string(r"[A-Za-z0-9._-]{0,15}", "an interface name", "example: eth0")
# IEEE 802.11: an SSID is 0 to 32 octets.
Ssid = _string(r"[^\0\r\n]{1,32}", "an SSID", "use 1 to 32 bytes of UTF-8", max_bytes=32)
Country = _string(r"([A-Z]{2})?", "a country code", "use two uppercase letters, such as GB")
Login = _string(r"[a-z_][a-z0-9_-]{0,31}", "a user name", "use lowercase letters, digits, _ and -")
# Sensitive: a pasted private key must not reach error messages.
PublicKey = _string(
    authorized_keys.PUBLIC_KEY,
    "an SSH public key",
    "paste the line of a .pub file: ssh-ed25519 AAAA... alice@laptop",
    sensitive=True,
)
Timezone = _string(r"|[A-Za-z_]+(/[A-Za-z0-9_+-]+)*", "a time zone", "example: Europe/Berlin")
Locale = _string(r"|C(\.UTF-8)?|[a-z]{2,3}_[A-Z]{2}(\.[\w-]+)?(@\w+)?", "a locale", "example: en_GB.UTF-8")
Package = _string(r"[a-z0-9][a-z0-9+.-]+", "a Debian package name", "use lowercase letters, digits, + . and -")
PackagePattern = _string(r"[a-z0-9][a-z0-9+.-]+\*?", "a package name or prefix", "example: linux-image-*")
SaltVersion = _string(r"30(0[89]|[1-9]\d)(\.\d+)?", "a Salt version from 3008 on", 'examples: "3008", "3008.3"')
DockerVersion = _string(
    r"|(\d+:)?\d+(\.\d+)*(-[A-Za-z0-9.+~-]+)?", "a Docker version", "use 28.5.1, or the full version that apt shows"
)
TimeServer = _string(
    rf"{_HOST}|{_IPV6}", "a host name or IP address", "list one server per entry, without a port", ipv6=True
)
TimeOfDay = _string(r"([01]\d|2[0-3]):[0-5]\d", "a time of day (HH:MM)", 'example, with the quotes: "02:30"')
TimeWindow = _string(
    r"([01]\d|2[0-3]):[0-5]\d-([01]\d|2[0-3]):[0-5]\d", "a time window (HH:MM-HH:MM)", 'example: "23:00-01:00"'
)
Size = _string(r"|[1-9]\d*[KMG]", "a size in K, M or G", "example: 64M")
Image = _string(
    r"(?!.*//)[a-z0-9][A-Za-z0-9._:/-]*(@sha256:[0-9a-f]{64})?",
    "an image reference",
    "use REPOSITORY:TAG",
    sensitive=True,
)
Branch = _string(r"[A-Za-z0-9][\w./-]*", "a branch or tag name", "example: main")
# Every node can read the pillar, so credentials are rejected. An SSH user name is harmless, but an HTTP user name may
# be a token. In a URL only a port may follow the colon; scp-style user names have no colon (git-fetch(1), "GIT URLS").
Remote = _string(
    r"(?!-)(?!.*(?i:https?)://[^/]*@)(?!.*://[^/@\[\]]*:(?!\d*(?:/|$)))(?!.*://[^/@]*%3[aA][^/@]*@)"
    r"(?![^/@:]+:[^/@:]+@[^/@:]+[:/].*[^/]).*",
    "a git remote without credentials",
    "give root on the master a deploy key or a credential helper (`rpiomega help nodes follow-a-git-remote`)",
    sensitive=True,
)
Signer = _string(
    f"{_OPENPGP}|{_OPENSSH}",
    "an SSH or OpenPGP public key",
    "use `NAME ssh-ed25519 AAAA...` on one line, or an armored OpenPGP public key",
    multiline=True,
)
# No credentials: every node can read the pillar, and apt source files are world-readable.
_AUTHORITY = r"([A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\])(:\d{1,5})?"
Url = _string(
    rf"|https?://{_AUTHORITY}(/[^\s\"'`\\]*)?",
    "an HTTP(S) URL without credentials",
    "example: http://HOST:PORT/; put apt credentials in /etc/apt/auth.conf.d on each node",
    sensitive=True,
)
Link = _string(
    r"|https?://[A-Za-z0-9._-]+(:\d{1,5})?([/?#]\S*)?",
    "an HTTP(S) URL without credentials",
    "example: http://192.168.1.1/",
    sensitive=True,
)
TileKey = _string(r"[a-z0-9][a-z0-9._-]*", "the name of an app or a route", "use lowercase letters, digits, . _ and -")
Folder = _string(
    r"|(/[A-Za-z0-9._@+-]+)+", "an absolute directory path", "start with a slash and omit the trailing slash"
)
Fingerprint = _string(r"[0-9A-Fa-f]{40}", "an OpenPGP fingerprint", "use 40 hexadecimal digits without spaces")
Registry = _string(
    r"[A-Za-z0-9][A-Za-z0-9.-]*(:\d{1,5})?|[0-9.]+/\d{1,2}",
    "a registry address",
    "use HOST:PORT, or a network such as 192.168.1.0/24",
    sensitive=True,
)
# No path, because Docker appends its own (docs.docker.com/docker-hub/image-library/mirror).
Mirror = _string(
    rf"https?://{_AUTHORITY}/?",
    "a registry URL",
    "use http://HOST:PORT or https://HOST, without credentials or path",
    sensitive=True,
)
# Every node can read the pillar, and every Docker user can read the labels and environment of services.
_NO_PASSWORD = r"(?![\s\S]*://[^\s/@:]*:[^\s/@]*@)[\s\S]*"
DaemonValue = Annotated[
    Any,
    _format(
        _NO_PASSWORD,
        "one line without a URL password",
        "set this key directly in /etc/docker/daemon.json on each node",
        sensitive=True,
    ),
]
_ANY_LINE = _format(".*", "one line of text", "remove the line break or control character")
Line = Annotated[str, _ANY_LINE]
LabelValue = Annotated[str | int, _ANY_LINE]
# Sensitive: users sometimes paste a key or password in place of the file name.
LocalFile = _string(
    r"(?!.*-----BEGIN )[^\0\r\n]*",
    "a file path",
    "give the file's path, not its content",
    sensitive=True,
)
Architecture = Literal["amd64", "arm64", "armhf"]  # as `dpkg --print-architecture` prints it
# Pydantic inserts these markers into the location of an error: for an invalid mapping key, and for a union's member.
LOCATION_MARKERS = ("[key]", "[single]", "[mapping]")
_SECRET_FILE = r"[A-Za-z0-9_][A-Za-z0-9._-]*"  # in a directory of the master's secrets
# Sensitive: a pasted account key must not reach error messages or the master's job cache.
AccountFile = _string(
    _SECRET_FILE,
    "a file name",
    "name a file in the master's /etc/rpiomega/secrets/b2; never put the key itself here (`rpiomega help states`)",
    sensitive=True,
)
MonitoringFile = _string(
    f"|{_SECRET_FILE}",
    "a file name",
    "name a file in the master's /etc/rpiomega/secrets/monitoring; never put the URL, password or token itself here "
    "(`rpiomega help monitoring`)",
    sensitive=True,
)
AcmeServer = _string(
    rf"https://{_AUTHORITY}(/[A-Za-z0-9._~/-]*)?",
    "an HTTPS URL without credentials",
    "example: https://acme-staging-v02.api.letsencrypt.org/directory",
    sensitive=True,
)
DnsProvider = _string(r"[a-z0-9-]*", "a DNS provider's code", "examples: cloudflare, duckdns, porkbun")
Domain = _string(
    r"|([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)+(?!local$)[a-z]([a-z0-9-]{0,61}[a-z0-9])",
    "a public domain name",
    "use lowercase letters and no wildcard, such as home.example.org",
)
Email = _string(r"|[A-Za-z0-9][A-Za-z0-9._+-]*@[A-Za-z0-9.-]+", "an email address", "example: me@example.org")
LabelName = _string(
    r"(?!rpiomega\.)[A-Za-z0-9]([A-Za-z0-9._/-]{0,126}[A-Za-z0-9])?",
    "a label name",
    "use letters, digits, . _ / and -; the prefix `rpiomega.` is reserved",
)
Role = Literal["master", "manager", "worker"]
Duration = _string(r"(?=.)(\d+d)?(\d+h)?(\d+m)?(\d+s)?", "a duration", 'examples: "90d", "1h30m", "5s"')
Region = _string(r"|[a-z]+(-[a-z]+)+-\d+", "an AWS region", "example: eu-central-1")
Zone = _string(r"|[a-z]+-[a-z]+\d+-[a-z0-9]+", "a Google Cloud zone", "add a letter to the region: europe-west3-a")
InstanceType = _string(r"[a-z][a-z0-9.-]{1,62}", "an instance type", "examples: t4g.small, c4a-standard-1")
Lifetime = _string(r"forever|[1-9]\d{0,4}[mhd]", "a lifetime", "examples: 90m, 8h, 7d, forever")
_SUBNET = rf"({_BYTE}\.){{3}}{_BYTE}/([89]|1\d|2\d)"
Subnet = _string(_SUBNET, "a subnet in CIDR notation", "example: 10.20.0.0/16")
OptionalSubnet = _string(f"|{_SUBNET}", "a subnet in CIDR notation", "example: 10.20.0.0/16")
SourceNetwork = _string(
    rf"({_BYTE}\.){{3}}{_BYTE}(/(3[0-2]|[12]?\d))?|[0-9A-Fa-f]*:[0-9A-Fa-f:]+(/(12[0-8]|1[01]\d|[1-9]?\d))?",
    "an IP address or a network in CIDR notation",
    'examples: 192.168.1.20, 192.168.1.0/24, "fd00::/8"',
    ipv6=True,
)
_PORT = r"([1-9]\d{0,3}|[1-5]\d{4}|6[0-4]\d{3}|65[0-4]\d\d|655[0-2]\d|6553[0-5])"
FirewallPort = _string(rf"default|{_PORT}/(tcp|udp)", "a port with its protocol", "use 22/tcp, 53/udp or default")
# Must satisfy both B2 (backblaze.com/docs/cloud-storage-buckets) and S3: restic rejects a leading or trailing hyphen.
BackupBucket = _string(
    r"|(?!b2-)[A-Za-z0-9][A-Za-z0-9-]{4,61}[A-Za-z0-9]",
    "a bucket name",
    "use 6 to 63 letters, digits and inner hyphens, not starting with b2-",
)
VolumeName = _string(
    r"[A-Za-z0-9][A-Za-z0-9_.-]*|(/[^/\0\r\n]+)+",
    "a volume name or bind mount path",
    "use a name from `docker volume ls`, or a path without a trailing slash",
)
BackupMode = _string(
    r"hot|pause|dump|no",
    "a backup mode",
    'use hot, pause, dump or "no"',
)
# The components . and .. would alias other directories; restic does not expand wildcards in backup paths.
SavedPath = _string(
    r"(/(?!\.{1,2}(/|$))[^/\0\r\n*?\[\]]+)+",
    "an absolute path",
    "start with a slash and omit the trailing slash; wildcards belong in backup.exclude",
)
Pattern = _string(
    r"(?=\S)[^\0\r\n]*\S",
    "a restic pattern",
    "use one line without surrounding spaces, such as *.iso or /home/*/.cache",
)
Sha256 = _string(r"[0-9a-f]{64}", "a SHA-256 checksum", "use 64 lowercase hexadecimal digits")
ResticVersion = _string(
    r"(0\.(1[7-9]|[2-9]\d)|[1-9]\d*\.\d+)\.\d+", "a restic version (0.17.0 or newer)", 'example: "0.20.0"'
)
AppName = _string(
    r"[a-z0-9]([a-z0-9_-]{0,61}[a-z0-9])?", "a project name", "use lowercase letters, digits, and inner - and _"
)
ProjectPath = _string(
    r"(?![/~])(?!(.*/)?\.\.(/|$))[^\0\r\n]+",
    "a path in the site folder",
    "write it relative to the site file, without `..`: apps/blog/compose.yaml",
)
UserVariable = _string(r"LANG|TZ|USER|P?[UG]ID", "LANG, TZ, USER, UID, GID, PUID or PGID", "put others into .env")
IngressName = _string(r"|[^\s:]+(:\d{1,5})?", "NAME, NAME:PORT or none", "example: blog:8080")
AppAddress = _string(rf"|off|({_BYTE}\.){{3}}{_BYTE}", 'an IPv4 address, or "off"', "example: 192.168.1.53")
# `all` would also cover whatever a later version of the project wants.
PermissionName = _string(
    r"(?!all$).+", "the name of one permission", "list those that `rpiomega deploy --dry-run` prints"
)
