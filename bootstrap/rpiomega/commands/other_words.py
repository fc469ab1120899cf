"""
What to type instead of a word from Docker, Compose or a package manager.

Only a word that changes nothing is an alias. Any other gets a hint, because its meaning here would be a guess.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

ALIASES = {"stats": "top", "df": "top", "ls": "ps", "list": "ps", "info": "status", "man": "help", "docs": "help"}
# `rpiomega compose down` gets the hint for `down`.
PREFIXES = ("compose", "docker", "docker-compose", "container", "app", "apps", "stack", "service")

_DEPLOY = "`rpiomega deploy compose.yaml` runs a Compose project in the background"
_REMOVE = "`rpiomega rm APP` removes an app, and keeps its data unless you add --volumes"
_HINTS = {
    "down": f"`rpiomega stop APP` stops an app; {_REMOVE}; `rpiomega shutdown` powers the boards off",
    "uninstall": f"{_REMOVE}; `rpiomega reset --all` removes rpiomega from the boards",
    "delete del destroy purge": f"{_REMOVE}; `rpiomega remove NODE` removes a node",
    "install add create new setup": f"{_DEPLOY}; `rpiomega init`, then `rpiomega up`, sets up new boards",
    "pull": "`rpiomega update APP` pulls newer images and starts them; with --dry-run it only lists them",
    "build bake buildx builder push publish tag": "`rpiomega deploy --build`; see `rpiomega help apps build-images`",
    "kill pause": "`rpiomega stop APP` stops an app until you start it",
    "unpause resume": "`rpiomega start APP` starts a stopped app",
    "undo revert": "`rpiomega rollback APP` returns to an earlier version; `rpiomega restore app APP` to a backup",
    "reload": "`rpiomega restart APP` restarts an app; `rpiomega deploy` applies an edited Compose file",
    "reboot poweroff halt": "`rpiomega shutdown` powers boards off; to reboot one: `rpiomega ssh NODE -- sudo reboot`",
    "inspect describe show convert": "`rpiomega ps APP` shows an app's state, and `rpiomega config APP` its settings",
    "images image": "`rpiomega config APP` names an app's images; `rpiomega top` shows their sizes",
    "prune clean cleanup rmi system": "`rpiomega top` shows what fills each disk, with the command that frees it",
    "volume volumes": "`rpiomega top APP` lists an app's data; `rpiomega cp` copies files to and from it",
    "port ports network networks services": "`rpiomega ps` lists the apps with their URLs and ports",
    "attach shell sh bash": "`rpiomega exec APP SERVICE` opens a shell; `rpiomega logs -f APP` follows the output",
    "log events watch wait": "`rpiomega logs -f APP` follows an app's output; `rpiomega status` shows problems",
    "diff": "`rpiomega deploy --dry-run` and `rpiomega apply --dry-run` show what would change",
    "scale": "set `deploy.replicas` in the Compose file, and deploy it: `rpiomega help apps stacks`",
    "login logout": "log in to a registry on the managers: `rpiomega help compose images-and-registries`",
    "save load commit": "`rpiomega export APP FOLDER` writes an app with its data; `rpiomega backup now` backs up",
    "rename": "see `rpiomega help export rename-an-app`, or `rpiomega help nodes rename-a-node`",
    "node nodes swarm join": "`rpiomega status` lists the nodes; to add or remove one: `rpiomega help nodes`",
    "secret secrets": "declare `secrets` in the Compose file, and deploy it: `rpiomega help apps`",
    "context": "`rpiomega site ls` lists your clusters, and `rpiomega site use NAME` chooses one",
    "search": "`rpiomega help WORD` searches the manual; `rpiomega help popular-apps` lists apps",
    "version": "rpiomega --version",
}
HINTS = {word: hint for words, hint in _HINTS.items() for word in words.split()}

# Command -> the hint if it gets a name that is no node, and may be an app's.
FOR_APPS = {
    "up": f"`rpiomega up` sets up boards; {_DEPLOY}, and `rpiomega start APP` a stopped app",
    "apply": f"`rpiomega apply` configures nodes; {_DEPLOY}",
    "status": "for an app: `rpiomega ps APP`",
    "shutdown": "for an app: `rpiomega stop APP`",
    "ssh": "for an app: `rpiomega exec APP SERVICE`",
    "upgrade": "for an app: `rpiomega update APP`",
    "reset": _REMOVE,
}
# Command -> (the options that only Docker's command of that name has, the hint).
OPTIONS = {
    "up": ("-d --detach -f --file --build --pull --force-recreate --remove-orphans --env-file", FOR_APPS["up"]),
    "apply": ("-f --file", FOR_APPS["apply"]),
    "deploy": ("-d --detach -f --file -c --compose-file", _DEPLOY),
    "exec": ("-i -t -T --interactive --tty", "leave it out: the command has a terminal if you have one"),
    "run": ("-i -t -d -p -v --rm --name", f"`rpiomega run APP SERVICE` is for a deployed app; {_DEPLOY}"),
    "rm": ("-f --force -v", f"{_REMOVE}; --yes does not ask"),
}


def hint_for_command(words: Sequence[str], commands: Collection[str]) -> str:
    """Return what to type instead of a command line whose first word is none of `commands`; "" if it is unknown."""
    if words[0] not in PREFIXES:
        return HINTS.get(words[0], "")
    for word in words[1:]:
        if word == "up":
            return _DEPLOY
        if word in HINTS:
            return HINTS[word]
        if word in commands or word in ALIASES:
            return f"see `rpiomega {ALIASES.get(word, word)} --help`"
    return f"{_DEPLOY}; `rpiomega ps` lists the apps"


def hint_for_option(command: str, option: str) -> str:
    """Return what to do about an option that a command lacks; "" unless it is one of Docker's."""
    options, hint = OPTIONS.get(command, ("", ""))
    return hint if option in options.split() else ""
