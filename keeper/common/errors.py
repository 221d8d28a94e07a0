"""The exception hierarchy, which separates local errors from faults of remote parties.

    FlowkeeperError
    ├── LocalError           a bug or an operator's mistake: stop and report a remedy
    │   ├── ConfigError      a file, a flag or the environment is invalid
    │   ├── KeyFileError     a key cannot be read, decrypted or trusted
    │   ├── StoreError       the database is corrupt or has an unsupported version
    │   │   └── StoreBlockedError    the disk is full, or another program has locked the database
    │   └── UnreachableError a service that this node depends on does not respond
    └── RemoteFault          a peer, a chain or a plug-in violated the protocol

Expected outcomes, such as verdicts and reason codes, are return values and not exceptions.
"""

from typing import TypeVar

from keeper.common.reasons import Reason

_E = TypeVar("_E", bound=BaseException)


class FlowkeeperError(Exception):
    """The base class of all exceptions that Flowkeeper raises deliberately."""


class LocalError(FlowkeeperError):
    """A bug or an operator's mistake, with its location and remedy.

    Args:
        what: a description of the failure with its values, in lower case.
        where: the file, flag, address or process concerned.
        remedy: the action that the operator should take.
    """

    def __init__(self, what: str, *, where: str = "", remedy: str = "") -> None:
        super().__init__(what)
        self.what, self.where, self.remedy = what, where, remedy

    def __str__(self) -> str:
        problem = f"{self.what} ({self.where})" if self.where else self.what
        return f"{problem}; {self.remedy}" if self.remedy else problem


class ConfigError(LocalError):
    """A file, a flag or an environment variable has an invalid value."""


class KeyFileError(LocalError):
    """A key cannot be read, decrypted or trusted."""


class StoreError(LocalError):
    """The database is corrupt or has an unsupported version."""


class StoreBlockedError(StoreError):
    """The database is temporarily unwritable: the disk is full, or another program locked it."""


class UnreachableError(LocalError):
    """A service that this node depends on does not respond."""


class RemoteFault(FlowkeeperError):
    """A peer, a chain or a plug-in violated the protocol.

    Args:
        culprit: the peer ID, member or endpoint at fault, as text that is safe to log.
        reason: the reason code.
        detail: the values that show the fault.
    """

    def __init__(self, culprit: str, reason: Reason, detail: str = "") -> None:
        super().__init__(f"{culprit}: {reason.value}{': ' + detail if detail else ''}")
        self.culprit, self.reason, self.detail = culprit, reason, detail


def first_error(group: BaseExceptionGroup[_E]) -> _E:
    """Return the first exception of a group, which may be nested."""
    inner = group.exceptions[0]
    return first_error(inner) if isinstance(inner, BaseExceptionGroup) else inner
