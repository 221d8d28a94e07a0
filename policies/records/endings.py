"""How an award that this keeper had won ended, and why."""

from enum import StrEnum

import msgspec

from keeper.common.text import printable


class Ending(StrEnum):
    """The outcome of a won award, as a final view shows it."""

    EXECUTED = "executed"
    TAKEN = "taken"
    VOIDED = "voided"
    MISSED = "missed"
    UNKNOWN = "unknown"


class AwardEnded(msgspec.Struct, frozen=True, tag="award_ended"):
    """The end of a won award. `view` is the view of its auction, and `cause` a clause."""

    task: bytes
    view: int
    desk: str
    outcome: Ending
    cause: str

    def describe(self) -> str:
        """Return the outcome with its cause."""
        return f"{self.outcome}: {printable(self.cause)}"
