"""Find the step that an owner's notifications give for an alert."""

import re
from collections.abc import Mapping
from typing import Any

from keeper.node.monitoring.kinds import ALERT_KINDS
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


def is_danger_notified(world: World, known: int) -> bool:
    """Return whether a critical message is new after `known` ones, or one of danger is open."""
    messages = [message for _, message in world.messages]
    for kind in (ALERT_KINDS["floor"], ALERT_KINDS["funds"]):
        titles = kind.title.rstrip("."), kind.resolved
        about = [message["title"] for message in messages if message["title"].endswith(titles)]
        if about and not about[-1].endswith(kind.resolved):
            return True
    return any(message["type"] == "failure" for message in messages[known:])
