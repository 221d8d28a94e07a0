"""The exception hierarchy, which separates local errors from faults of remote parties.

    FlowkeeperError
    ├── LocalError           a bug or an operator's mistake: stop and report a remedy
    │   ├── ConfigError      a file, a flag or the environment is invalid
    │   ├── KeyFileError     a key cannot be read, decrypted or trusted
    │   ├── StoreError       the database is corrupt or cannot be used
    │   │   ├── StoreVersionError    a newer release has written it
    │   │   └── StoreBlockedError    the disk is full, or another program has locked the database
    │   └── UnreachableError a service that this node depends on does not respond
    └── RemoteFault          a peer, a chain or a plug-in violated the protocol

Expected outcomes, such as verdicts and reason codes, are return values and not exceptions.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum, auto
from typing import overload

from keeper.common.reasons import Reason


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
    """The database is corrupt or cannot be used."""


class StoreVersionError(StoreError):
    """A newer release has written the database."""


class StoreBlockedError(StoreError):
    """The database is temporarily unwritable: the disk is full, or another program locked it."""


class UnreachableError(LocalError):
    """A service that this node depends on does not respond."""


class Failure(Enum):
    """How a request to an outside service has failed. Callers decide by this, never by the text."""

    PAUSED = auto()
    """The service limits requests, so it refused this one, or this one was not sent."""
    UNREACHABLE = auto()
    """No connection could be opened, so the request was not sent."""
    UNANSWERED = auto()
    """The request may have arrived, but the deadline passed or the connection closed."""
    FAILED = auto()
    """The service answered with an error that may pass, such as HTTP 503."""
    MALFORMED = auto()
    """The answer cannot be used."""
    BEHIND = auto()
    """The service does not have the requested block yet."""
    REFUSED = auto()
    """The service rejected the request or its credentials."""
    UNSUPPORTED = auto()
    """The service never serves such a request."""

    @staticmethod
    def of_status(status: int) -> Failure:
        """Return the meaning of an HTTP status other than that of a success."""
        if status in (418, 429):  # 418 is Binance's ban after an ignored 429
            return Failure.PAUSED
        if status == 408:
            return Failure.UNANSWERED
        return Failure.REFUSED if 400 <= status < 500 else Failure.FAILED


_FAILURE_OF_REASON = {
    Reason.ENDPOINT_DOWN: Failure.UNANSWERED,
    Reason.MALFORMED: Failure.MALFORMED,
    Reason.OVERSIZE: Failure.MALFORMED,
    Reason.MISSING_BLOCK: Failure.BEHIND,
    Reason.REVERTED: Failure.REFUSED,
    Reason.TX_REFUSED: Failure.REFUSED,
}


class RemoteFault(FlowkeeperError):
    """A peer, a chain, a service or a plug-in failed or violated the protocol.

    Args:
        culprit: the peer ID, member or endpoint at fault, as text that is safe to log.
        reason: the reason code.
        detail: the values that show the fault.
        failure: how the request failed. By default it follows from the reason.
        retry_after_s: the pause that the service has asked for, or what is left of it.
    """

    def __init__(
        self,
        culprit: str,
        reason: Reason,
        detail: str = "",
        *,
        failure: Failure | None = None,
        retry_after_s: float | None = None,
    ) -> None:
        super().__init__(f"{culprit}: {reason.value}{': ' + detail if detail else ''}")
        self.culprit, self.reason, self.detail = culprit, reason, detail
        self.failure = failure or _FAILURE_OF_REASON.get(reason, Failure.FAILED)
        self.retry_after_s = retry_after_s

    @property
    def may_have_executed(self) -> bool:
        """Whether the request may have taken effect. If not, sending it again is safe."""
        return self.failure in (Failure.UNANSWERED, Failure.FAILED, Failure.MALFORMED)


@overload
def first_error[E: BaseException](error: BaseExceptionGroup[E]) -> E: ...
@overload
def first_error(error: BaseException) -> BaseException: ...
def first_error(error: BaseException) -> BaseException:
    """Return the first exception of a group, which may be nested, or any other exception itself."""
    return first_error(error.exceptions[0]) if isinstance(error, BaseExceptionGroup) else error


@contextmanager
def as_config_error(*kinds: type[Exception], where: str = "", remedy: str = "") -> Iterator[None]:
    """Report an exception of some kinds as a `ConfigError` with the same text."""
    try:
        yield
    except kinds as error:
        raise ConfigError(str(error), where=where, remedy=remedy) from error


def install_extra(extra: str) -> str:
    """Return the remedy for a missing optional package.

    It names no command: Flowkeeper is not on PyPI, where that name could be a stranger's package.
    """
    return f"install the extra `{extra}`, as docs/how-to/install.md describes"
