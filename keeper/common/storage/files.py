"""Read text, JSON and TOML files within the limits of docs/reference/limits.md, and write files.

A wrong guess of an encoding would change a password or a setting without an error. So these files
must be Unicode, whose form their first bytes show.
"""

import json
import os
import re
import tomllib
from collections.abc import Callable
from contextlib import suppress
from itertools import accumulate
from math import isfinite
from pathlib import Path
from secrets import token_hex
from typing import Any

from keeper.common.errors import ConfigError

MAX_BYTES = 1 << 21
"""Default size limit of a file. The largest plan (a network's deployment file) is smaller."""
MAX_DEPTH = 16
"""Nesting limit of lists, objects and dotted keys: several times the depth of a plan.

Depth is counted before parsing, because the parsers recurse and any library may raise Python's
recursion limit.
"""
_NOT_BRACKETS = re.compile(r'"(?:[^"\\]++|\\.)*+"?|[^"\[\]{}]++', re.DOTALL)
"""Everything in JSON but its brackets. The closing quote is optional to keep the scan linear."""
_TOML_TEXT = re.compile(
    r'"""(?:[^"\\]++|\\.|"(?!""))*+"{0,5}'
    r"|'''(?:[^']++|'(?!''))*+'{0,5}"
    r'|"(?:[^"\\\n]++|\\.)*+"?'
    r"|'[^'\n]*+'?"
    r"|#[^\n]*+",
    re.DOTALL,
)
"""The strings and comments of a TOML document."""
_DEPTH_CHANGE = {"[": 1, "{": 1, "]": -1, "}": -1}


def read_file(path: Path, max_bytes: int = MAX_BYTES) -> bytes:
    """Return the bytes of a file or pipe that has at most `max_bytes` of them.

    Raises:
        OSError: the file cannot be read.
        ValueError: the file is larger.
    """
    with path.open("rb") as file:
        if path.stat().st_size <= max_bytes:
            # `read(max_bytes)` would allocate the whole limit even for a small file.
            parts, size = [], 0
            while size <= max_bytes and (part := file.read(1 << 20)):
                parts.append(part)
                size += len(part)
            if size <= max_bytes:
                return b"".join(parts)
    raise ValueError(f"more than {max_bytes} bytes")


def read_text(path: Path, max_bytes: int = MAX_BYTES) -> str:
    """Return the text of a file without its byte-order mark. Line endings are unchanged.

    Args:
        path: any readable file or pipe.
        max_bytes: the size limit in bytes.

    Raises:
        OSError: the file cannot be read.
        ValueError: the file is larger or is not text. The message never quotes its content.
    """
    return decode_text(read_file(path, max_bytes))


def decode_text(raw: bytes) -> str:
    """Decode UTF-8, UTF-16 or UTF-32, with or without a byte-order mark.

    Raises:
        ValueError: the bytes are not text in that encoding.
    """
    try:
        text = raw.decode(json.detect_encoding(raw))
    except UnicodeDecodeError as error:
        line = error.object[: error.start].count(b"\n") + 1
        name = error.encoding[:6].rstrip("-").upper()
        raise ValueError(f"line {line} is not {name} text; save the file as UTF-8") from None
    if "\0" in text:
        raise ValueError("not a text file")
    return text


def read_password(path: Path, *, for_new_keys: bool = False) -> str:
    """Return the first line of a file, without surrounding whitespace.

    A blank line is refused only for new keys, because existing ones may have an empty password.

    Raises:
        ConfigError: the file is missing, unreadable or empty.
    """
    try:
        lines = read_text(path).splitlines()
    except FileNotFoundError:
        raise ConfigError("there is no such file", where=str(path)) from None
    except (OSError, ValueError) as error:
        raise ConfigError(f"cannot read the password: {error}", where=str(path)) from error
    if not lines or (for_new_keys and not lines[0].strip()):
        what = "the first line of the password file" if lines else "the password file"
        raise ConfigError(
            f"{what} is empty", where=str(path), remedy="write the password on line 1"
        )
    return lines[0].strip()


def read_json(path: Path) -> Any:
    """Return the value of a JSON file whose numbers are all integers.

    Raises:
        ConfigError: the file is unreadable, is not JSON, has a fraction, or exceeds a limit.
    """
    try:
        return parse_json(read_text(path))
    except (OSError, ValueError) as error:
        raise ConfigError(f"cannot be read as JSON: {error}", where=str(path)) from error


def parse_json(text: str, parse_number: Callable[[str], Any] | None = None) -> Any:
    """Parse untrusted JSON.

    Args:
        text: the JSON.
        parse_number: converts the text of every number, for example `finite_number`. Without it,
            only integers are allowed.

    Raises:
        ValueError: the text is not JSON, has a forbidden fraction, or is nested too deeply.
    """
    if not text.strip():
        raise ValueError("the file is empty")
    _check_depth(text)
    parse_non_integer = parse_number or _reject_fraction
    try:
        return json.loads(
            text,
            parse_int=parse_number,
            parse_float=parse_non_integer,
            parse_constant=parse_non_integer,
        )
    except json.JSONDecodeError as error:
        raise ValueError(_explain(error)) from None


def parse_toml(text: str) -> dict[str, Any]:
    """Parse untrusted TOML.

    Raises:
        ValueError: the text is not TOML, or is nested too deeply.
    """
    structure = _TOML_TEXT.sub("", text)
    _check_depth(structure)
    # tomllib needs memory quadratic in the number of parts of a dotted key.
    if any(part.count(".") >= MAX_DEPTH for part in re.split(r"[=,\n]", structure)):
        raise ValueError(f"a dotted key has more than {MAX_DEPTH} parts")
    return tomllib.loads(text)


def _explain(error: json.JSONDecodeError) -> str:
    """Describe a JSON syntax error without quoting the content, which may be secret."""
    after = error.doc[error.pos :].lstrip()
    if after.startswith(("//", "/*", "#")):
        return f"line {error.lineno} has a comment, which JSON does not allow"
    if after.startswith("```"):
        return f"line {error.lineno} is a Markdown code fence; remove it"
    if after.startswith(",") and after[1:].lstrip()[:1] in ("]", "}"):
        return f"line {error.lineno} has a trailing comma after the last value"
    return str(error)


def _check_depth(text: str) -> None:
    """Refuse text whose brackets outside strings are nested more than `MAX_DEPTH` deep."""
    if text.count("[") + text.count("{") <= MAX_DEPTH:
        return
    depths = accumulate(_DEPTH_CHANGE[bracket] for bracket in _NOT_BRACKETS.sub("", text))
    if any(depth > MAX_DEPTH for depth in depths):
        raise ValueError(f"more than {MAX_DEPTH} levels of nested lists and objects")


def finite_number(text: str) -> int | float:
    """Return a JSON number as an integer if it is one, otherwise as a float.

    Raises:
        ValueError: the number is infinite or NaN, which Python's parser accepts but JSON does not.
    """
    with suppress(ValueError):
        return int(text)
    if not isfinite(value := float(text)):
        raise ValueError(f"{text[:80]} is not a finite number")
    return value


def _reject_fraction(text: str) -> int:
    raise ValueError(f"{text[:80]} is not an integer")


def replace_file(path: Path, content: bytes, mode: int = 0o666, *, exclusive: bool = False) -> None:
    """Write a file so that a crash or a power loss leaves either its old or its new content.

    Raises:
        FileExistsError: `exclusive` is set, and the file exists.
        OSError: the file cannot be written.
    """
    temporary = path.with_name(f".{path.name}.{token_hex(4)}")
    try:
        temporary.touch(mode, exist_ok=False)
        with temporary.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        (os.link if exclusive else os.replace)(temporary, path)
    finally:
        temporary.unlink(missing_ok=True)
    folder = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)
