"""The HTTP routes that every keeper serves.

/livez     the event loop is running
/readyz    200 if the keeper is ready, otherwise 503 with machine-readable reasons
/metrics   Prometheus metrics
/status    everything that `keeper status` shows
/account   an account's state in the latest sealed snapshot
/accounts  the same for the accounts of one owner
/standby   the duties of standby orders in that snapshot
/pools     each liquidity pool's borrowing rate and yield in that snapshot
/quotes    the prices at which orders would fill now, and an order's quote with its votes
/proof     the Merkle proofs of an account, with the seal

The data is injected, so this module does not depend on a committee or a network. A standalone
keeper supplies less of it.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol
from urllib.parse import parse_qs

from keeper import __version__
from keeper.common.hex_input import read_address, read_bytes
from keeper.common.metrics import Metrics
from keeper.node.api.objects import HealthStatus, KeeperStatus, ReadinessEntry, ReadinessResponse
from keeper.web.server import Response, Route


@dataclass(frozen=True, slots=True)
class Health:
    """The reasons why a node is not ready; empty if it is. `notes` are additional information."""

    reasons: tuple[tuple[str, str], ...]
    notes: tuple[tuple[str, str], ...] = ()

    @property
    def ready(self) -> bool:
        """Whether the node is ready."""
        return not self.reasons

    def response(self) -> Response:
        """Return the response of /readyz."""
        body = ReadinessResponse(
            ready=self.ready,
            reasons=[ReadinessEntry(*pair).json() for pair in self.reasons],
            notes=[ReadinessEntry(*pair).json() for pair in self.notes],
        )
        return Response(json.dumps(body.json()).encode(), 200 if self.ready else 503)


class SealedAccounts(Protocol):
    """Answers queries about a network's latest sealed snapshot."""

    def account(self, account: bytes) -> dict[str, Any] | None:
        """Return an account's state."""
        ...

    def full_account(self, account: bytes) -> dict[str, Any] | None:
        """Return the state and the requests of any account, also of an empty one."""
        ...

    def accounts_of(self, owner: bytes) -> list[dict[str, Any]] | None:
        """Return an owner's accounts."""
        ...

    def standby(self, orders: Sequence[bytes]) -> dict[str, Any] | None:
        """Return the duties of some standby orders."""
        ...

    def pools(self, lender: bytes | None = None) -> dict[str, Any] | None:
        """Return the liquidity pools, with an account's shares."""
        ...

    def quotes(self, chain: int | None, account: bytes | None) -> dict[str, Any] | None:
        """Return the quoted markets, with an account's quote at a chain's venue."""
        ...

    def proofs(self, account: bytes) -> list[str]:
        """Return the proof files of an account."""
        ...

    def proof_at(self, at_ms: int) -> list[str]:
        """Return the proof file of the decisions at a time."""
        ...


class StatusRoutes:
    """The routes of one keeper.

    Args:
        mode: transactions are refused (off), logged (shadow), simulated (dry) or sent (live).
        parts: functions that return each component's fields of /status; later ones take priority.
        snapshots: returns the latest snapshots; None if there is no committee.
    """

    def __init__(
        self,
        mode: str,
        metrics: Metrics,
        health: Callable[[], Health],
        parts: Sequence[Callable[[], Mapping[str, Any]]],
        snapshots: Callable[[], SealedAccounts | None] = lambda: None,
    ) -> None:
        self._mode, self._metrics, self._parts, self._snapshots = mode, metrics, parts, snapshots
        self.health = health

    def routes(self) -> dict[str, Route]:
        """Return the handler of each path."""
        return {
            "/livez": lambda _: Response(b'{"live": true}'),
            "/readyz": lambda _: self.health().response(),
            "/metrics": lambda _: Response(
                self._metrics.exposition(), content_type="text/plain; version=0.0.4"
            ),
            "/status": lambda _: json_response(self.status()),
            "/account": self._account,
            "/accounts": self._accounts,
            "/standby": self._standby,
            "/pools": lambda query: self._sealed(lambda one: one.pools(account_id(query))),
            "/quotes": self._quotes,
            "/proof": self._proof,
        }

    def status(self) -> dict[str, Any]:
        """Return everything `keeper status` shows."""
        health = self.health()
        value: dict[str, Any] = KeeperStatus(
            version=__version__,
            mode=self._mode,
            health=HealthStatus(
                ready=health.ready, reasons=list(health.reasons), notes=list(health.notes)
            ).json(),
        ).json()
        for part in self._parts:
            value |= part()
        return value

    def _account(self, query: str) -> Response:
        """Serve /account?id=0x…: the account's state in the latest sealed snapshot."""
        account, snapshots = account_id(query), self._snapshots()
        value = None
        if snapshots is not None and account is not None:
            is_full = parse_qs(query).get("full") == ["1"]
            value = snapshots.full_account(account) if is_full else snapshots.account(account)
        if value is None:
            return Response(b'{"error": "no such account in the newest sealed snapshot"}', 404)
        return json_response(value)

    def _accounts(self, query: str) -> Response:
        """Answer /accounts?owner=0x…: an owner's accounts, with the prices of their legs."""
        try:
            owner = read_address(parse_qs(query).get("owner", [""])[0])
        except ValueError:
            return Response(b'{"error": "owner is not an address"}', 400)
        return self._sealed(lambda snapshots: snapshots.accounts_of(owner))

    def _standby(self, query: str) -> Response:
        """Answer /standby?orders=0x…,0x…: the duties of these standby orders."""
        names = parse_qs(query).get("orders", [""])[0].split(",")
        try:
            orders = [read_bytes(name, 32) for name in names if name]
        except ValueError:
            return Response(b'{"error": "orders is not a list of IDs"}', 400)
        return self._sealed(lambda snapshots: snapshots.standby(orders))

    def _sealed(self, read: Callable[[SealedAccounts], object]) -> Response:
        snapshots = self._snapshots()
        value = None if snapshots is None else read(snapshots)
        if value is None:
            return Response(b'{"error": "there is no sealed snapshot yet"}', 404)
        return json_response(value)

    def _quotes(self, query: str) -> Response:
        """Answer /quotes, and /quotes?chain=…&id=0x… with that account's quote."""
        chain, account = parse_qs(query).get("chain", [""])[0], account_id(query)
        is_number = chain.isascii() and chain.isdigit() and len(chain) <= 20
        if query and not (is_number and account):
            return Response(b'{"error": "a quote needs a chain and the id of an account"}', 400)
        snapshots = self._snapshots()
        quotes = snapshots and snapshots.quotes(int(chain) if query else None, account)
        if not quotes:
            return Response(b'{"error": "there is no final snapshot yet"}', 404)
        return json_response(quotes)

    def _proof(self, query: str) -> Response:
        """Serve /proof?id=0x… with an account's proofs, or ?at= with the decisions at a time."""
        account, snapshots, proofs = account_id(query), self._snapshots(), list[str]()
        at = parse_qs(query).get("at", [""])[0]
        if snapshots is not None and at.isascii() and at.isdigit() and len(at) < 16:
            proofs = snapshots.proof_at(int(at))
        elif snapshots is not None and account is not None:
            proofs = snapshots.proofs(account)
        return json_response(proofs) if proofs else Response(b"[]", 404)


def account_id(query: str) -> bytes | None:
    """Return the account of a query `id=0x…`, or None if it is malformed."""
    hex_id = parse_qs(query).get("id", [""])[0].removeprefix("0x")
    try:
        raw = bytes.fromhex(hex_id)
    except ValueError:
        return None
    return raw if len(raw) == 32 else None


def json_response(value: Any) -> Response:
    """Return a JSON response, with bytes as 0x-prefixed hex."""

    def bytes_as_hex(item: object) -> object:
        if isinstance(item, bytes):
            return "0x" + item.hex()
        raise TypeError(f"cannot show {type(item).__name__}")

    return Response(json.dumps(value, default=bytes_as_hex).encode())
