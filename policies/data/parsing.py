"""Parse numbers and times in local formats. The format is determined for a whole column.

    2,990.50   2.990,50   $2990.5   4.2e4
    2023-08-17 21:45   17.08.2023   8/17/2023 9 PM   1692308700   1692308700000   45155.9

One unambiguous cell determines the format of its column. If there is none, the error names the row,
the value and both readings. Times without a zone are UTC.
"""

import re
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal, InvalidOperation

_IGNORED_CHARACTERS = re.compile(r"[\s\u00a0\u2009\u202f'’_]|^\$|USD[TC]?$|\$$")
_THOUSANDS_GROUPS = re.compile(r"[+-]?[1-9]\d{0,2}([.,])\d{3}(\1\d{3})*")
_FIGURE = re.compile(r"[+-]?[.,]?\d[\d.,]*([eE][+-]?\d+)?")
_NUMBER = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?")


DECIMAL_MARKS = {"comma": ",", "point": "."}
"""Decimal marks by the name that a caller gives them."""


class Ambiguous(ValueError):
    """A column can be read in two ways."""


def decimal_mark(cells: Iterable[tuple[int, str]], separator: str) -> str:
    """Return the decimal mark of a column's cells, each with its row.

    Raises:
        Ambiguous: in every cell, the mark could be a thousands separator or a decimal mark.
    """
    first_ambiguous: tuple[int, str] | None = None
    for row, cell in cells:
        text = _IGNORED_CHARACTERS.sub("", cell)
        if not _FIGURE.fullmatch(text):  # "n.a." does not reveal the number format
            continue
        if "," in text and "." in text:
            return "," if text.rfind(",") > text.rfind(".") else "."
        mark = "," if "," in text else "." if "." in text else ""
        if not mark:
            continue
        groups = _THOUSANDS_GROUPS.fullmatch(text)
        if groups is None:
            return mark
        if groups[2]:  # the mark repeats, so it separates thousands
            return "." if mark == "," else ","
        first_ambiguous = first_ambiguous or (row, cell)
    if first_ambiguous is None or separator == ",":
        return "."
    row, cell = first_ambiguous
    raise Ambiguous(
        f"row {row}: {cell!r} may be thousands or a fraction; say which with --decimal"
        " point or --decimal comma"
    )


def number(text: str, mark: str) -> Decimal:
    """Return a number written with a decimal mark.

    Raises:
        ValueError: the text is not a number.
    """
    if "€" in text or "£" in text:
        raise ValueError(f"is not in dollars: {text[:40]!r}")
    normalized = _IGNORED_CHARACTERS.sub("", text)
    normalized = normalized.replace("." if mark == "," else ",", "").replace(",", ".")
    if not _NUMBER.fullmatch(normalized):
        raise ValueError("is empty" if not text else f"is not a number: {text[:40]!r}")
    try:
        return Decimal(normalized)
    except InvalidOperation:  # an exponent beyond any range
        raise ValueError(f"is not a number: {text[:40]!r}") from None


MIN_TIME, MAX_TIME = datetime(2000, 1, 1, tzinfo=UTC), datetime(2100, 1, 1, tzinfo=UTC)
_FIRST_S, _LAST_S = int(MIN_TIME.timestamp()), int(MAX_TIME.timestamp())
_EXCEL_EPOCH = datetime(1899, 12, 30, tzinfo=UTC)
_YEAR_LAST = re.compile(r"(\d{1,2})([-/.])(\d{1,2})\2(\d{4}|\d{2})(?!\d)[, T]*(.*)")
_GROUPED_TIME = re.compile(r"\d{1,3}([.,\s'])\d{3}(\1\d{3}){2,}")
_YEAR_FIRST = re.compile(r"(\d{4})([-/.])(\d{1,2})\2(\d{1,2})(?!\d)[, T]*(.*)")
_MONTH_NAME_FORMATS = (
    re.compile(r"(?P<d>\d{1,2})[- ](?P<m>[A-Za-z]{3})[a-z]*\.?,?[- ](?P<y>\d{4}),?\s*(?P<t>.*)"),
    re.compile(r"(?P<m>[A-Za-z]{3})[a-z]*\.? (?P<d>\d{1,2}),? (?P<y>\d{4}),?\s*(?P<t>.*)"),
)
_MONTHS = ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"]
_CLOCK = re.compile(
    r"(?:(\d{1,2})(?::(\d{2})(?::(\d{2})(\.\d+)?)?)?)?[- ]?([AaPp][Mm])?"
    r"\s*(Z|UTC|GMT)?\s*(?:([+-]\d{2}:?\d{2})(?:\s*\(?[A-Z]{3,4}\)?)?)?"
)
_ZONE = re.compile(r".*(?::\d\d|[AaPp][Mm])[\d:.]* ?\(?([A-Z]{3,4})\)?")
"""Matches a time zone that has only a name. CST is both Chicago's and Shanghai's."""


def day_first(cells: Iterable[tuple[int, str]]) -> bool:
    """Return whether dates like 3/4/2024 begin with the day.

    Raises:
        Ambiguous: every date in the column fits both orders.
    """
    first_ambiguous: tuple[int, str] | None = None
    for row, cell in cells:
        match = _YEAR_LAST.match(cell)
        if match is None:
            if _is_time(cell):
                return False
            continue
        if match[2] == "." or int(match[1]) > 12:
            return True
        if int(match[3]) > 12:
            return False
        first_ambiguous = first_ambiguous or (row, cell)
    if first_ambiguous is None:
        return False
    row, cell = first_ambiguous
    raise Ambiguous(
        f"row {row}: {cell!r} may begin with the day or the month; say which with --dates"
        " day-first or --dates month-first"
    )


def parse_time(text: str, days_first: bool) -> int:
    """Return a time in milliseconds since 1970.

    Raises:
        ValueError: the text is not a time between 2000 and 2100.
    """
    if _GROUPED_TIME.fullmatch(text):
        text = re.sub(r"\D", "", text)
    try:
        moment = (
            _parse_numeric_time(float(text))
            if _NUMBER.fullmatch(text)
            else _parse_text_time(text, days_first)
        )
    except ValueError, OverflowError:
        moment = None
    if moment is None and (zone := _ZONE.fullmatch(text)):
        raise ValueError(f"has a zone by name, {zone[1]}; write it like +02:00: {text[:40]!r}")
    if moment is None or not MIN_TIME <= moment < MAX_TIME:
        raise ValueError(
            "is empty" if not text else f"is not a time in or after the year 2000: {text[:40]!r}"
        )
    return round(moment.timestamp() * 1000)


def _is_time(text: str) -> bool:
    try:
        parse_time(text, days_first=False)
    except ValueError:
        return False
    return True


def _parse_numeric_time(value: float) -> datetime | None:
    """Return a numeric time, whose unit follows from its magnitude."""
    for unit in (1, 10**3, 10**6, 10**9):
        if _FIRST_S * unit <= value < _LAST_S * unit:
            return datetime.fromtimestamp(value / unit, UTC)
    if 36_526 <= value < 73_051:  # days since 1900, as spreadsheets count them
        return _EXCEL_EPOCH + timedelta(seconds=round(value * 86_400))
    digits = f"{value:.0f}"
    if len(digits) in (8, 12, 14):
        form = "%Y%m%d%H%M%S"[: {8: 6, 12: 10, 14: 12}[len(digits)]]
        return datetime.strptime(digits, form).replace(tzinfo=UTC)
    return None


def _parse_text_time(text: str, days_first: bool) -> datetime | None:
    try:
        moment = datetime.fromisoformat(text)
        return moment if moment.tzinfo is not None else moment.replace(tzinfo=UTC)
    except ValueError:
        pass
    if year_first := _YEAR_FIRST.fullmatch(text):
        year, month, day = (int(year_first[at]) for at in (1, 3, 4))
        return _with_time_of_day(year, month, day, year_first[5])
    if year_last := _YEAR_LAST.fullmatch(text):
        first, second, year = (int(year_last[at]) for at in (1, 3, 4))
        day, month = (first, second) if days_first else (second, first)
        return _with_time_of_day(year if year > 99 else 2000 + year, month, day, year_last[5])
    for form in _MONTH_NAME_FORMATS:
        if named := form.fullmatch(text):
            month = _MONTHS.index(named["m"].lower()) + 1
            return _with_time_of_day(int(named["y"]), month, int(named["d"]), named["t"])
    return None


def _with_time_of_day(year: int, month: int, day: int, clock: str) -> datetime | None:
    match = _CLOCK.fullmatch(clock.strip())
    if match is None:
        return None
    hour, minute, second = (int(match[at] or 0) for at in (1, 2, 3))
    if match[5]:
        hour = hour % 12 + (12 if match[5].lower() == "pm" else 0)
    zone = UTC
    if match[7]:
        sign = -1 if match[7][0] == "-" else 1
        hours, minutes = int(match[7][1:3]), int(match[7][-2:])
        zone = timezone(sign * timedelta(hours=hours, minutes=minutes))
    micros = int((match[4] or ".0")[1:7].ljust(6, "0"))
    return datetime(year, month, day, hour, minute, second, micros, tzinfo=zone)
