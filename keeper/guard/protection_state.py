"""Name the states of protection.py, for commands that show them without loading the planner."""

from enum import StrEnum


class ProtectionState(StrEnum):
    """The states of a guarded account. Only PROTECTED is shown as green."""

    PROTECTED = "protected"
    DEGRADED = "degraded"
    RESCUING = "rescuing"
    OVERDUE = "overdue"
    UNPROTECTED = "unprotected"
    UNKNOWN = "unknown"
