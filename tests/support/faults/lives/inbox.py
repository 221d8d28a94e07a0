"""Find the step that an owner's notifications give for an alert."""

import re
from collections.abc import Mapping
from typing import Any

from tests.support.faults.world import World


def without_amounts(text: str) -> str:
    """Return a text without the numbers that move with the prices."""
    return re.sub(r"\b\d[\d,.]*\b", "", text).strip()


def notified_step(world: World, verdict: Mapping[str, Any]) -> str:
    """Return the first step of the newest message about a verdict's alert, or an empty string."""
    title, subject = verdict["title"].rstrip("."), without_amounts(verdict["why"]).split(",")[0]
    for _, message in reversed(world.messages):
        cause, *steps = message["message"].splitlines()
        if steps and title in message["title"] + cause and subject[:40] in without_amounts(cause):
            return steps[0]
    return ""


def split_step(step: str) -> tuple[str, str]:
    """Return a step's sentence, and the command or the address at its end."""
    found = re.fullmatch(r"(.*) (keeper [^`]*|0x\w{40})", step)
    return (found[1], found[2]) if found else (step, "")
