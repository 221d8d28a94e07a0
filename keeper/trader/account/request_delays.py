"""Explain why keepers leave a request for credit or a withdrawal open after its usual time."""

import time
from collections.abc import Callable

from keeper.common.errors import FlowkeeperError
from keeper.snapshot.queries.objects import AccountRequest
from keeper.snapshot.queries.outcomes import Refusal, RequestKind, RequestState
from keeper.trader.account.statement import read_statement
from keeper.trader.connection.session import Connection

RECHECK_S = 60.0
"""The time between two readings. Each takes a whole statement."""


class RequestDelay:
    """Reports each new reason of one open request. `text` is the last one, or empty."""

    def __init__(
        self,
        connection: Connection,
        key: tuple[RequestKind, int, int],
        expected_s: int,
        amount_text: Callable[[int], str],
    ) -> None:
        """`key` is the request's kind, chain and nonce."""
        self._connection = connection
        self._key = key
        self._amount_text = amount_text
        self._due_at = time.monotonic() + expected_s
        self._was_uncovered = False
        self.text = ""
        self.is_uncovered = False
        """Whether keepers and the newest blocks have twice shown too little collateral for it."""

    def check_if_due(self) -> None:
        """Read the keepers' reason, unless it is too early or no keeper is listed."""
        if not self._connection.api or time.monotonic() < self._due_at:
            return
        self._due_at = time.monotonic() + RECHECK_S
        try:
            statement = read_statement(self._connection)
        except FlowkeeperError:  # the wait itself reports an endpoint's failure
            return
        request = statement.request(*self._key)
        if request is None or request.state is not RequestState.WAITING:
            request = None
        text = self._describe(request) if request else ""
        if text and text != self.text:
            self._connection.progress(text)
        self.text = text
        is_uncovered = False
        if request and request.kind is RequestKind.CREDIT and request.reason is Refusal.NOT_FREE:
            # Keepers also lack a deposit that is not final, which the newest blocks show.
            places = (place for place in statement.newest.venues if place[0] == request.chain)
            limits = {**statement.credits, **dict.fromkeys(places, request.amount)}
            is_uncovered = bool(statement.missing(limits))
        self.is_uncovered = is_uncovered and self._was_uncovered
        self._was_uncovered = is_uncovered

    def _describe(self, request: AccountRequest) -> str:
        if not request.cause or request.reason is Refusal.NOT_FINAL:
            return ""
        text = f"keepers do not serve the request: {request.cause}"
        if request.servable:
            return f"{text}; they would serve {self._amount_text(request.servable)}"
        return text
