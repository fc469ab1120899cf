"""Notes on the programs that update, restart or edit containers through Docker's socket, past rpiomega."""

from __future__ import annotations

import re

from rpiomega.apps.project.compose import Project

# An app's containers name their images as TAG@DIGEST, and Watchtower pulls that same reference (its PullImage in
# pkg/container/client.go). Consul and Traefik run from tags.
_UPDATER = (
    "will not update apps, whose images are pinned by digest. It can still replace its node's Consul and Traefik, "
    "without a check of the quorum, and containers that are no apps, without a checkpoint. Remove it, and deploy each "
    "app with `--update auto`"
)
_NOTIFIER = (
    "sees only its node's containers, and those of apps are pinned by digest. `rpiomega update --dry-run` lists the "
    "new images of all apps, and `--update auto` installs them"
)
_MANAGER = (
    "bypasses rpiomega: what you change there gets no checkpoint, no rollback and no question about permissions, and "
    "a deployment, move or restore can undo it. What you create there is no app. Use it to look, and "
    "`rpiomega deploy` to change"
)
_HEALER = (
    "restarts unhealthy containers, also one that a backup has just paused, or that is converting its data after an "
    "update. Remove it, or limit it to containers with its label; `rpiomega status` reports unhealthy services"
)
# By a pattern for the end of an image's repository.
_TOOLS = {
    "watchtower|ouroboros": _UPDATER,
    "diun|wud|whats-up-docker|sergi0g/cup": _NOTIFIER,
    "portainer(-ce|-ee)?|portainer/agent|dockge|yacht|komodo-periphery|arcane|dockhand": _MANAGER,
    "(docker-)?autoheal|deunhealth": _HEALER,
}


def notes(project: Project) -> list[str]:
    """Return a note for each service of a project whose image is such a program."""
    found = []
    for name, service in project.services.items():
        for pattern, effect in _TOOLS.items():
            if match := re.search(rf"(?:^|/)({pattern})(?:[:@][^/]*)?$", service.get("image", "")):
                found.append(f"service {name}: {match[1]} {effect}")
    return found
