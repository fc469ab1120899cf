"""
Finds the cron lines and timers of an old host that mention Docker or its projects, and comments such lines out.

What a command mentions is estimated from its words, to tell the owner. Only `rpiomega.migrate.cron_command` is exact.
"""

from __future__ import annotations

import fnmatch
import glob
import grp
import os
import pwd
import re
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from omega.apps.migrate.survey import AbsolutePath
from omega.system import files, layout, systemctl
from omega.system.errors import Failure
from omega.system.schema import Name
from omega.system.service_data import slug, within

ETC = "/etc"
SPOOLS = ("/var/spool/cron/crontabs", "/var/spool/cron/tabs", "/var/spool/cron")  # Debian, SUSE, the others
# In the order of their precedence (systemd.unit(5)).
SYSTEM_UNITS = ("/etc/systemd/system", "/run/systemd/system", "/usr/local/lib/systemd/system", "/lib/systemd/system")
USER_UNITS = ("~/.config/systemd/user", "/etc/systemd/user", "~/.local/share/systemd/user", "/usr/lib/systemd/user")
SESSIONS = "/run/user"  # has a directory for each user whose systemd runs
PROGRAMS = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
DOCKER = ("docker", "docker-compose")
MAX_SIZE = 1_000_000  # bytes of a crontab, a unit or a script
MAX_ENTRIES = 200
MAX_FOUND = 50  # paths, or Docker commands, of one entry
# The kinds of entries.
LINE = "line"
SCRIPT = "script"
TIMER = "timer"

_MARK = re.compile(r"# now a job of the rpiomega app (\w[\w.-]{0,62}): ", re.ASCII)
_VARIABLE = re.compile(r"""\s*(?:export\s+)?([A-Za-z_]\w*)\s*=\s*["']?(.*?)["']?\s*""", re.ASCII)
_LINE = re.compile(r"\s*(@\w+|[^#\s]\S*(?:\s+\S+){4})\s+(\S.*)")
_PLAIN_NAME = re.compile(r"[\w-]+", re.ASCII)  # Debian's cron and run-parts ignore other files
_OWN_SCRIPT = re.compile(r"(\./|/(home|media|mnt|opt|root|srv|usr/local)/).+")
_WORD = r"[^\s;&|<>()`=:,]"


@dataclass(frozen=True)
class Mentions:
    """
    What a command and the scripts that it calls refer to.

    :param paths: those in the folders that were asked for
    :param directories: likewise, those that it changes into
    :param commands: the words of each Docker command, after the program's name
    """

    has_docker: bool = False
    paths: list[AbsolutePath] = field(default_factory=list)
    directories: list[AbsolutePath] = field(default_factory=list)
    commands: list[list[str]] = field(default_factory=list, repr=False)


@dataclass(frozen=True)
class Entry:
    """
    A line of a crontab, a script of a folder such as /etc/cron.daily, or a timer. The last fields are of a line.

    :param text: the whole line
    :param variables: the names that its crontab has set before it
    :param is_effective: cron reads its file, and its user may use Docker
    :param job_of: the app for which an import has commented it out
    """

    kind: Name
    path: AbsolutePath
    schedule: str
    mentions: Mentions = field(default_factory=Mentions)
    number: int = 0
    text: str = field(default="", repr=False)
    command: str = field(default="", repr=False)
    home: str = "/"
    variables: list[Name] = field(default_factory=list)
    is_effective: bool = True
    job_of: Name = ""


@dataclass(frozen=True)
class HostSchedules:
    """What a host runs on a schedule. `unread`: {path: the cause}. `timezone`: as `read_timezone`."""

    entries: list[Entry] = field(default_factory=list)
    unread: dict[str, str] = field(default_factory=dict)
    timezone: str = ""


def read_schedules(folders: list[str]) -> HostSchedules:
    """Return the entries that mention Docker, or a path in one of some folders."""
    reader = _Reader(folders)
    entries: list[Entry] = []
    for entry in (*reader.lines(), *reader.scripts(), *reader.timers()):
        if not (entry.mentions.has_docker or entry.mentions.paths or entry.mentions.directories):
            continue
        if len(entries) < MAX_ENTRIES:
            entries.append(entry)
        else:
            reader.unread[entry.path] = f"the host has more than {MAX_ENTRIES} such entries"
    return HostSchedules(entries, reader.unread, read_timezone())


def read_timezone() -> str:
    """Return the rule of the local time zone, such as CET-1CEST,M3.5.0,M10.5.0/3 (RFC 8536, 3.3); "" if unknown."""
    try:
        content = files.read(f"{ETC}/localtime")
    except OSError:
        return ""
    return "UTC0" if content is None else content.removesuffix("\n").rpartition("\n")[2][:100]


def comment_out(app: str, path: str, lines: list[str]) -> str:
    """Comment out the lines of a crontab that have become jobs, and return the path of its copy. Raise Failure."""
    mark = f"# now a job of the rpiomega app {app}: "
    try:
        text = files.read(path) or ""
        present = text.split("\n")
        if any(line not in present and mark + line not in present for line in lines):
            raise Failure(f"{path} has changed since it was read", "run the same command again")
        os.makedirs(layout.ORIGINALS, 0o700, exist_ok=True)
        copy = files.free_name(f"{layout.ORIGINALS}/{slug(path)}", files.BACKUP_SUFFIX)  # cron would read it in place
        files.write(copy, text, 0o600)
    except OSError as error:
        raise Failure(f"cannot keep a copy of {path}: {error.strerror}", "see `df -h` and `dmesg` there") from None
    # The rename changes the time of the directory, which makes cron read the file again.
    files.rewrite(path, "\n".join(mark + line if line in lines else line for line in present))
    return copy


class _Reader:
    """Reads the entries of this host, and collects what is `unread`."""

    def __init__(self, folders: list[str]) -> None:
        self.unread: dict[str, str] = {}
        self.folders = {folder: os.path.realpath(folder) for folder in folders}
        # A quoted text may be a command, so a space belongs to a word only within the name of a known folder.
        names = sorted({name for folder in folders for name in folder.split("/") if " " in name}, reverse=True)
        self.word = re.compile(f"(?:{'|'.join([*map(re.escape, names), _WORD])})+")
        self.quote = re.compile(f"({'|'.join(map(re.escape, names)) or '(?!)'})|['\"]")  # or, in group 1, such a name

    def text(self, path: str) -> str:
        """Return the text of a file; "" for a binary one, and for what is no file."""
        try:
            os.stat(path)
            if not os.path.isfile(path):
                return ""
            with open(path, "rb") as file:
                content = file.read(MAX_SIZE + 1)
        except OSError as error:
            self.unread[path] = error.strerror or "it cannot be read"
            return ""
        if b"\0" in content:
            return ""
        if len(content) > MAX_SIZE:
            self.unread[path] = "it is too large"
            return ""
        return content.decode(errors="surrogateescape")

    def _files(self, folder: str, pattern: str = "[!.]*") -> list[str]:
        try:
            return [f"{folder}/{name}" for name in sorted(fnmatch.filter(os.listdir(folder), pattern))]
        except (FileNotFoundError, NotADirectoryError):
            return []
        except OSError as error:
            self.unread[folder] = error.strerror or "it cannot be read"
            return []

    def lines(self) -> Iterator[Entry]:
        """Yield the lines of all crontabs."""
        for path in (path for spool in SPOOLS for path in self._files(spool)):
            yield from self._lines_of(path, os.path.basename(path))
        for path in (*self._files(ETC, "crontab"), *self._files(f"{ETC}/cron.d")):
            for entry in self._lines_of(path, ""):
                yield replace(entry, is_effective=entry.is_effective and _is_read_by_cron(path))

    def _lines_of(self, path: str, owner: str) -> Iterator[Entry]:
        """Without an `owner`, each line names its user (crontab(5))."""
        variables = {}
        for number, written in enumerate(self.text(path).split("\n"), 1):
            mark = _MARK.match(written)
            text = written[mark.end() :] if mark else written
            if variable := _VARIABLE.fullmatch(text):
                variables[variable[1][:100]] = variable[2]
                continue
            line = _LINE.fullmatch(text)
            if not line:
                continue
            user = owner
            command = line[2]
            if not owner:
                user = command.split()[0]
                command = command.removeprefix(user).lstrip()
            account = _account(user)
            home = account.pw_dir if account else "/"
            yield Entry(
                kind=LINE,
                path=path,
                schedule=" ".join(line[1].split()),
                mentions=_Scan(self, home, variables).run(command),
                number=number,
                text=text,
                command=command,
                home=home,
                variables=list(variables),
                is_effective=account is not None and _may_use_docker(account),
                job_of=mark[1] if mark else "",
            )

    def scripts(self) -> Iterator[Entry]:
        """Yield the scripts that run-parts runs."""
        for period in ("hourly", "daily", "weekly", "monthly", "yearly"):
            for path in self._files(f"{ETC}/cron.{period}"):
                text = self.text(path)
                if os.access(path, os.X_OK):
                    yield Entry(SCRIPT, path, f"@{period}", _Scan(self, "/root", {"PWD": "/"}).run(text))

    def timers(self) -> Iterator[Entry]:
        """Yield the enabled timers of the system and of its users, except rpiomega's."""
        if not systemctl.is_booted():
            return
        yield from self._timers_in(list(SYSTEM_UNITS), "/root")
        for account in pwd.getpwall():
            if os.path.isdir(f"{SESSIONS}/{account.pw_uid}"):
                folders = [folder.replace("~", account.pw_dir.rstrip("/")) for folder in USER_UNITS]
                yield from self._timers_in(folders, account.pw_dir)

    def _timers_in(self, folders: list[str], home: str) -> Iterator[Entry]:
        wants = [path for folder in folders for path in self._files(folder, "*.wants")]
        links = {os.path.basename(link): link for folder in wants for link in self._files(folder, "*.timer")}
        for name, link in links.items():
            if name.startswith("rpiomega-") or not os.path.exists(link):
                continue
            timer = self._unit(name, folders)
            service = self._unit(timer.get("Unit", [name.removesuffix(".timer") + ".service"])[-1], folders)
            script = [f"cd {folder.lstrip('-')}" for folder in service.get("WorkingDirectory", [])]
            script += [word for value in service.get("Environment", []) for word in value.replace('"', "").split()]
            script += [value.lstrip("-@+!:") for key in service if key.startswith("Exec") for value in service[key]]
            mentions = _Scan(self, home, {}).run("\n".join(script).replace("%h", home))
            yield Entry(TIMER, link, ", ".join(timer.get("OnCalendar", [])) or "at intervals", mentions)

    def _unit(self, name: str, folders: list[str]) -> dict[str, list[str]]:
        """Return {key: its values} of a unit, with its template and its drop-ins."""
        instance = re.search(r"(?<=@).+(?=\.)", name)
        names = dict.fromkeys([name, re.sub(r"(?<=@).+(?=\.)", "", name)])
        paths = [path for item in names for folder in folders for path in self._files(folder, glob.escape(item))][:1]
        if not paths:
            self.unread[name] = "a timer starts it, but its file was not found"
        paths += [path for item in names for folder in folders for path in self._files(f"{folder}/{item}.d", "*.conf")]
        text = "\n".join(map(self.text, paths)).replace("\\\n", " ")
        if instance:
            text = text.replace("%i", instance[0])
        values: dict[str, list[str]] = {}
        for key, value in re.findall(r"(?m)^[ \t]*(\w+)[ \t]*=[ \t]*(.*)", text):
            if value:
                values.setdefault(key, []).append(value.strip())
            else:
                values.pop(key, None)
        return values


class _Scan:
    """Collects the `Mentions` of a shell command, and of the scripts that it calls itself."""

    def __init__(self, reader: _Reader, home: str, variables: dict[str, str]) -> None:
        self._reader = reader
        self._variables = {"HOME": home, "PWD": home, **variables}
        self._has_docker = False
        self._paths: list[str] = []
        self._directories: list[str] = []
        self._commands: list[list[str]] = []

    def run(self, text: str) -> Mentions:
        """Return what a text mentions."""
        self._scan(text, may_follow=True)
        paths = self._in_folders(self._paths)
        return Mentions(self._has_docker, paths, self._in_folders(self._directories), self._commands[:MAX_FOUND])

    def _scan(self, text: str, may_follow: bool) -> None:
        text = re.sub(r"(?m)(^|\s)#.*", "", text).replace("\\\n", " ").replace("\\ ", " ")
        for written in re.split(r"[\n;|]|&&", text):
            command = re.sub(r"\$\{?(\w+)\}?", lambda name: self._variables.get(name[1], name[0]), written)
            command = re.sub(r"(?<![\w/])~(?=/)", lambda _: self._variables["HOME"], command)
            self._has_docker |= "docker" in command.lower()
            if variable := _VARIABLE.fullmatch(command):
                self._variables[variable[1]] = variable[2][:1000]
            command = self._reader.quote.sub(r"\1", command)
            words = self._reader.word.findall(command)
            self._paths += map(self._absolute, re.findall(rf"[<>]\s*({self._reader.word.pattern})", command))
            if docker := self._docker_command(words):
                self._note_docker(docker)
            elif "cd" in words[:-1]:
                self._change_directory(words[words.index("cd") + 1])
            else:
                self._paths += map(self._absolute, filter(self._is_path, words))
                if may_follow:
                    self._follow(words)

    def _change_directory(self, word: str) -> None:
        if not word.startswith("$"):
            self._variables["PWD"] = self._absolute(word)
        self._directories.append(self._variables["PWD"])

    def _docker_command(self, words: list[str]) -> list[str]:
        """Return the words after Docker's program, if a command has it. A folder may be called docker too."""
        for index, word in enumerate(words):
            program = os.path.basename(word)
            if program in DOCKER and not ("/" in word and os.path.isdir(self._absolute(word))):
                return [*program.split("-")[1:], *words[index + 1 :]]
        return []

    def _note_docker(self, words: list[str]) -> None:
        self._commands.append(words[:MAX_FOUND])
        self._paths += [self._absolute(word) for word in words if re.match(r"\.{0,2}/", word)]
        if words[0] == "compose" and not any(word.startswith("/") for word in words[1:3]):  # as after -f
            self._directories.append(self._variables["PWD"])

    def _follow(self, words: list[str]) -> None:
        for index, word in enumerate(words):
            places = [self._absolute(word)]
            if "/" not in word:
                places += [f"{folder}/{word}" for folder in f"{self._variables.get('PATH', '')}:{PROGRAMS}".split(":")]
            script = next(filter(os.path.isfile, places), "")
            if script and (os.access(script, os.X_OK) or script.endswith((".sh", ".py"))):
                self._scan_script(script)
            elif not script and index == 0 and _OWN_SCRIPT.fullmatch(word):
                self._reader.text(places[0])  # names it as unread: its disk may be missing

    def _scan_script(self, path: str) -> None:
        before = dict(self._variables)
        text = self._reader.text(path)
        if "dirname" in text:  # as in cd "$(dirname "$0")"
            self._variables["PWD"] = os.path.dirname(path)
        self._scan(text, may_follow=False)
        self._variables = before

    def _is_path(self, word: str) -> bool:
        return word.startswith(("/", "./", "../")) or os.path.lexists(self._absolute(word))

    def _absolute(self, word: str) -> str:
        return "/" + os.path.normpath(os.path.join("/", self._variables["PWD"], word)).lstrip("/")

    def _in_folders(self, paths: list[str]) -> list[str]:
        """Return those of some paths that are in the reader's folders, also by a link, as the folders are written."""
        found = []
        for path in dict.fromkeys(paths):
            real = os.path.realpath(path)
            for folder, real_folder in self._reader.folders.items():
                if within(path, folder):
                    found.append(path)
                elif within(real, real_folder) and real_folder != "/":
                    found.append(folder + real.removeprefix(real_folder))
        return list(dict.fromkeys(found))[:MAX_FOUND]


def _account(user: str) -> pwd.struct_passwd | None:
    try:
        return pwd.getpwnam(user)
    except (KeyError, ValueError):
        return None


def _may_use_docker(account: pwd.struct_passwd) -> bool:
    """Another user's line fails, and must not gain the container by becoming a job."""
    try:
        group = grp.getgrnam("docker")
    except KeyError:
        return account.pw_uid == 0
    return account.pw_uid == 0 or account.pw_gid == group.gr_gid or account.pw_name in group.gr_mem


def _is_read_by_cron(path: str) -> bool:
    """The rules of Debian's cron(8) for the files in /etc."""
    status = os.stat(path)
    is_protected = status.st_uid == os.geteuid() and not status.st_mode & 0o022
    return is_protected and bool(_PLAIN_NAME.fullmatch(os.path.basename(path)))
