"""What a proxy's container may have if its files are to tell all that it does. Anything else is not understood."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator

from rpiomega.apps.proxy.container import ProjectService

TRAEFIK, CADDY_DOCKER_PROXY, CADDY, NGINX = "Traefik", "caddy-docker-proxy", "Caddy", "nginx"
PROXY_MANAGER, SWAG = "Nginx Proxy Manager", "SWAG"

# Another image may have a configuration or a module of its own. The registry may be a mirror.
_IMAGES = {
    TRAEFIK: "(library/|traefik/)?traefik",
    CADDY_DOCKER_PROXY: "lucaslorentz/caddy-docker-proxy",
    CADDY: "(library/)?caddy",
    NGINX: "(library/)?nginx|nginx(inc)?/nginx-unprivileged",
    PROXY_MANAGER: "jc21/nginx-proxy-manager",
    SWAG: "linuxserver/swag",
}
_REGISTRY = r"([^/]*[.:][^/]*/)?"
_CADDY_OPTION = r"--(config|caddyfile-path|ingress-networks)[ =]\S+|--adapter[ =]caddyfile|--watch"
_CADDY_COMMAND = rf"(caddy )?((run|docker-proxy)( ({_CADDY_OPTION}))*|reverse-proxy --from[ =]\S+ --to[ =]\S+)"
# Traefik's command consists of options, which `traefik.read` checks.
_COMMANDS = {TRAEFIK: ".*", CADDY: _CADDY_COMMAND, CADDY_DOCKER_PROXY: _CADDY_COMMAND, NGINX: "nginx -g daemon off;"}
_KEYS = re.compile(
    r"x-.*|cap_(add|drop)|command|configs|container_name|cpus|depends_on|deploy|env_file|environment|expose|extra_hosts"
    r"|group_add|healthcheck|hostname|image|init|labels|logging|mem_(limit|reservation)|network_mode|networks|platform"
    r"|ports|profiles|pull_policy|read_only|restart|secrets|security_opt|stdin_open|stop_(grace_period|signal)|tmpfs"
    r"|tty|ulimits|user|volumes"
)
# For the certificates: the credentials of common DNS providers (https://go-acme.github.io/lego/dns/).
_DNS_PROVIDERS = "AWS|AZURE|CF|CLOUDFLARE|DESEC|DO|DUCKDNS|GANDIV5|GODADDY|HETZNER|INWX|IONOS|LEGO|NAMECHEAP|NETCUP|OVH"
_COMMON_VARIABLES = "TZ|PUID|PGID|UMASK"
_VARIABLES = {
    TRAEFIK: rf"TRAEFIK_\w+|DOCKER_API_VERSION|({_DNS_PROVIDERS}|PORKBUN)_\w+",
    CADDY: "ACME_AGREE",
    CADDY_DOCKER_PROXY: "CADDY_INGRESS_NETWORKS|CADDY_DOCKER_CADDYFILE_PATH",
    NGINX: "NGINX_(ENTRYPOINT_QUIET_LOGS|HOST|PORT)",
    PROXY_MANAGER: r"DB_(MYSQL|POSTGRES|SQLITE)_\w+|DISABLE_IPV6|INITIAL_ADMIN_(EMAIL|PASSWORD)|X_FRAME_OPTIONS",
    SWAG: "CERTPROVIDER|DNSPLUGIN|EMAIL|EXTRA_DOMAINS|(ONLY_)?SUBDOMAINS|PROPAGATION|STAGING|URL|VALIDATION",
}
# A mount matters only through the configuration, unless it replaces what the images run or resolve names with.
_PROGRAM_PATHS = re.compile(
    r"/|/etc|/usr(/local)?|(/usr(/local)?)?/(s?bin|lib)(/.*)?|/(docker-)?entrypoint.*|/init|/app(/.*)?|/custom-.*"
    r"|/etc/(hosts|resolv\.conf|cont-init\.d.*|services\.d.*|s6-overlay.*)"
)


def unknown_parts(proxy: ProjectService, program: str, used_variables: Collection[str]) -> Iterator[str]:
    """Yield a phrase for each part of a proxy's container that is not understood. None has a value of the owner's."""
    service = proxy.service
    image = str(service.get("image", ""))
    if not re.fullmatch(rf"{_REGISTRY}({_IMAGES[program]})([:@][^/]*)?", image):
        yield "its image"
    for key, value in service.items():
        if value is not None and not _KEYS.fullmatch(key):
            yield f"its `{key}`"
    if proxy.command and not re.fullmatch(_COMMANDS.get(program, ""), proxy.command):
        yield "its command"
    for name in sorted(proxy.environment.keys() - set(used_variables)):
        if not re.fullmatch(f"{_COMMON_VARIABLES}|{_VARIABLES[program]}", name):
            yield f"its variable {name}"
    for entry in service.get("extra_hosts") or ():
        if not entry.startswith("host.docker.internal"):
            yield "its `extra_hosts`"
    for target in filter(_PROGRAM_PATHS.fullmatch, [*proxy.mounts, *proxy.copied]):
        yield f"its mount at {target}"
