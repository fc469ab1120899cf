"""
The limits of a healthy node, for `status`, `doctor`, `verify`, the dashboard and the alerts.

The templates read them from salt/rpiomega/site.yaml: after a change, run `python -m rpiomega.site.reference --all`.
The age of a backup is limited by `backup.max_age` in the site file.
"""

DISK_FREE_RATIO = 0.1  # with less, a file system is nearly full
SYSTEM_FREE_MB = 1000  # with less, the system or Docker may soon fail, whatever the size of their file system
FREE_INODES_PERCENT = 5
# Regular expressions for the file systems that are not watched. A network file system may hang, the mounts of
# containers come and go, and the pool has its own limit.
IGNORED_FILE_SYSTEMS = "^(autofs|ceph|cifs|fuse[.].*|iso9660|nfs4?|nsfs|smb3|squashfs)$"
IGNORED_MOUNT_POINTS = "^/(dev|etc|proc|run|srv/rpiomega-pool|sys|tmp)($|/)|/(containers|overlay2|overlayfs|volumes)/"

POOL_USED_RATIO = 0.85  # with more, a pool counts as full
COPY_AGE = 300.0  # seconds: an older copy of a replicated app takes over only on the owner's command

CELSIUS = 80  # above this, a Raspberry Pi is throttled
CERTIFICATE_DAYS = 14  # before its expiry, by when each certificate should have been renewed
DRILL_DAYS = {"weekly": 14, "monthly": 62}  # by `backup.drill.every`: twice the interval

# Seconds by which a node's clock may differ from the workstation's.
CLOCK_OFFSET_WARNING = 5
CLOCK_OFFSET_ERROR = 60
CLOCK_SKEW = 3600  # seconds by which a backup or a drill may be dated in the future


def is_nearly_full(free: int, total: int) -> bool:
    """Return whether a file system is low on space. Both numbers have the same unit."""
    return free < DISK_FREE_RATIO * total
