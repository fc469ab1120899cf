"""Formats numbers with their units."""


def count(number: int, noun: str) -> str:
    """Return a number with its noun: `1 node`, `3 nodes`."""
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def age(seconds: float) -> str:
    """Format a duration: ``5 min``, ``7 h``, ``3 d``."""
    seconds = max(seconds, 0)
    if seconds < 5400:
        return f"{seconds / 60:.0f} min"
    return f"{seconds / 3600:.0f} h" if seconds < 48 * 3600 else f"{seconds / 86400:.0f} d"


def short_age(seconds: float) -> str:
    """Format a duration like `age`, but a short one in seconds: ``23 s``."""
    return f"{max(seconds, 0):.0f} s" if seconds < 120 else age(seconds)


def size(number: float) -> str:
    """Format a number of bytes in decimal units: ``12 B``, ``3.4 MB``, ``120 GB``."""
    units = ["B", "kB", "MB", "GB", "TB"]
    while number >= 1000 and len(units) > 1:
        number = number / 1000
        units = units[1:]
    return f"{number:.0f} {units[0]}" if units[0] == "B" or number >= 100 else f"{number:.1f} {units[0]}"
