"""The example bytes in docs/reference/wire-protocol.md match what the code produces."""

import re
from pathlib import Path

import pytest

from p2p.scoring import POINTS
from tests.support.p2p_examples import examples

DOCUMENT = Path(__file__).resolve().parents[2] / "docs" / "reference/wire-protocol.md"


@pytest.mark.parametrize("name", examples())
def test_example_bytes_are_current(name: str) -> None:
    section = DOCUMENT.read_text().split(f"\n#### {name}\n", 1)
    assert len(section) == 2, f"docs/reference/wire-protocol.md has no example of {name}"
    example = re.search(r"```\n([0-9a-f\n]+)```", section[1])
    assert example is not None
    assert bytes.fromhex(example.group(1).replace("\n", "")) == examples()[name]


def test_every_reason_with_penalty_points_is_listed() -> None:
    text = DOCUMENT.read_text()
    assert not [reason for reason in POINTS if f"`{reason.value}`" not in text]
