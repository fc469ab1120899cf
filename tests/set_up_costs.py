"""Counts the runs of apt-get and the reloads of systemd during `rpiomega up`, from a node's own logs."""

MAX_APT_RUNS = 2  # one update, and one installation
MAX_RELOADS = 5
# Run this on the node before `up`. apt's history has only the runs that change a package, so a hook adds the updates.
START_COUNTING = """
echo 'APT::Update::Pre-Invoke {"echo Commandline: update >> /var/log/apt/history.log";};' > /etc/apt/apt.conf.d/99count
: > /var/log/apt/history.log
date +%s > /var/tmp/counting-since
"""
_LIST_APT_RUNS = "grep ^Commandline: /var/log/apt/history.log"
# Whoever has asked for them, including the scripts of packages. systemd 252 says "Reloading.", and 257 "Reloading...".
_LIST_RELOADS = r"journalctl --quiet --since @$(cat /var/tmp/counting-since) _PID=1 | sed -n '/: Reloading\.\+$/p'"


def check(run):
    """Print the counts, and assert their limits. `run` returns the output of a shell script on the node, as root."""
    apt_runs = run(_LIST_APT_RUNS).splitlines()
    reloads = run(_LIST_RELOADS).splitlines()
    print(f"`up` has run apt-get {len(apt_runs)} times, and reloaded systemd {len(reloads)} times")
    assert 0 < len(apt_runs) <= MAX_APT_RUNS, apt_runs
    assert 0 < len(reloads) <= MAX_RELOADS, reloads
