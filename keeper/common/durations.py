"""Parse durations as users type them, such as `90`, `10m`, `10 min` or `1h30m`."""

import re

_UNITS = {"s": 1, "m": 60, "h": 3_600, "d": 86_400}
_PART = r"(\d{1,9}) ?(?=([smhd]))(?:s|secs?|seconds?|m|mins?|minutes?|h|hours?|d|days?) ?"


def parse_duration(text: str) -> int:
    """Return the seconds of a duration. A bare number is in seconds.

    Raises:
        ValueError: the text is not a duration.
    """
    normalized = text.strip().lower()
    if re.fullmatch(r"\d{1,9}", normalized):
        return int(normalized)
    if not re.fullmatch(f"(?:{_PART}){{1,4}}", normalized):
        raise ValueError(f"{text!r} is not a duration: write for example 90s, 10m, 12h or 7d")
    return sum(int(number) * _UNITS[unit] for number, unit in re.findall(_PART, normalized))
