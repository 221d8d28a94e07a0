"""Read the examples of the manual that tests execute."""

import re
from typing import Any

from tests.support.shared_data import ROOT


def found_in(page: str, pattern: str) -> list[Any]:
    """Return all matches in a page below docs/. A dot of the pattern matches line ends too."""
    path = ROOT / "docs" / page
    return re.findall(pattern, path.read_text(encoding="utf-8"), re.DOTALL)


def blocks_of(page: str, language: str = "sh") -> list[str]:
    """Return the code blocks of a language."""
    return found_in(page, rf"```{language}\n(.*?)```")


def commands_of(page: str) -> list[str]:
    """Return the lines of all shell blocks."""
    return "".join(blocks_of(page)).splitlines()


def examples_of(page: str) -> str:
    """Return a page with only its headings and its code blocks."""
    return "".join(found_in(page, r"(?m)^#+ .*?\n|^```.*?^```\n"))
