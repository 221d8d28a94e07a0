"""What a keeper answers over HTTP, whatever it is made of.

/livez     the loop turns
/readyz    200 when this keeper does its work, else 503 with machine-readable reasons
/metrics   for Prometheus
/status    everything `keeper status` shows
/account   what the newest sealed snapshot says of an account     /proof   its proof files

It is handed what it shows, and knows neither a committee nor a network: a keeper without either
hands it less.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import parse_qs

import trio

from keeper import __version__
from keeper.common.hex_input import read_address
from keeper.common.metrics import Metrics
from keeper.node.api.snapshots import SnapshotRoutes
from keeper.web.server import Response, Route

STALE_VIEWS_S = 10.0
"""Without a final or a sealed view for so long, a member is not ready: many view timeouts."""


@dataclass(frozen=True, slots=True)
class Health:
    """Why a node is not ready; empty means ready. `notes` is what an owner should know besides."""

    reasons: tuple[tuple[str, str], ...]
    notes: tuple[tuple[str, str], ...] = ()

    @property
    def ready(self) -> bool:
        """Return whether nothing stands in the way."""
        return not self.reasons

    def response(self) -> Response:
        """Return the answer of /readyz."""

        def rows(told: tuple[tuple[str, str], ...]) -> list[dict[str, str]]:
            return [{"code": code, "text": text} for code, text in told]

        body = {"ready": self.ready, "reasons": rows(self.reasons), "notes": rows(self.notes)}
        return Response(json.dumps(body).encode(), 200 if self.ready else 503)


class StatusRoutes:
    """The routes of one keeper.

    Args:
        mode: what it may do with its keys.
        metrics: its instruments.
        health: whether it does its work.
        parts: what each of its parts adds to /status; a later one wins over an earlier one.
        shown: the certified snapshots it has; None where there is no committee.
    """

    def __init__(
        self,
        mode: str,
        metrics: Metrics,
        health: Callable[[], Health],
        parts: Sequence[Callable[[], Mapping[str, Any]]],
        shown: Callable[[], SnapshotRoutes | None] = lambda: None,
    ) -> None:
        self._mode, self._metrics, self._parts, self._shown = mode, metrics, parts, shown
        self.health = health

    def routes(self) -> dict[str, Route]:
        """Return what answers each path."""
        return {
            "/livez": lambda _: Response(b'{"live": true}'),
            "/readyz": lambda _: self.health().response(),
            "/metrics": lambda _: Response(
                self._metrics.exposition(), content_type="text/plain; version=0.0.4"
            ),
            "/status": lambda _: json_response(self.status()),
            "/account": self._account,
            "/accounts": self._accounts,
            "/proof": self._proof,
        }

    def status(self) -> dict[str, Any]:
        """Return everything `keeper status` shows."""
        health = self.health()
        value: dict[str, Any] = {
            "version": __version__,
            "mode": self._mode,
            "health": {
                "ready": health.ready,
                "reasons": list(health.reasons),
                "notes": list(health.notes),
            },
        }
        for part in self._parts:
            value |= part()
        return value

    def _account(self, query: str) -> Response:
        """Answer /account?id=0x…: what the newest sealed snapshot says of it."""
        account, shown = account_id(query), self._shown()
        value = None if shown is None or account is None else shown.account(account)
        if value is None:
            return Response(b'{"error": "no such account in the newest sealed snapshot"}', 404)
        return json_response(value)

    def _accounts(self, query: str) -> Response:
        """Answer /accounts?owner=0x…: an owner's accounts, with the prices of their legs."""
        try:
            owner = read_address(parse_qs(query).get("owner", [""])[0])
        except ValueError:
            return Response(b'{"error": "owner is not an address"}', 400)
        shown = self._shown()
        found = None if shown is None else shown.accounts_of(owner)
        if found is None:
            return Response(b'{"error": "there is no sealed snapshot yet"}', 404)
        return json_response(found)

    def _proof(self, query: str) -> Response:
        """Answer /proof?id=0x…: proof files of an account; ?at=: of what was decided at a time."""
        account, shown, proofs = account_id(query), self._shown(), list[str]()
        at = parse_qs(query).get("at", [""])[0]
        if shown is not None and at.isascii() and at.isdigit() and len(at) < 16:
            proofs = shown.proof_at(int(at))
        elif shown is not None and account is not None:
            proofs = shown.proofs(account)
        return json_response(proofs) if proofs else Response(b"[]", 404)


def account_id(query: str) -> bytes | None:
    """Return the account of a query `id=0x…`, or None when it is none."""
    found = parse_qs(query).get("id", [""])[0].removeprefix("0x")
    try:
        raw = bytes.fromhex(found)
    except ValueError:
        return None
    return raw if len(raw) == 32 else None


def judge(
    phase: str,
    chains: Mapping[int, str],
    now: float,
    final_at: float | None,
    sealed_at: float | None,
    peers_connected: int,
    peers_needed: int,
    held_back: str = "",
) -> Health:
    """Return what stands in the way of this node's work.

    Args:
        phase: "starting", "ceremony", "waiting", "outdated", "member" or "follower".
        chains: what is wrong with each chain's watcher; empty text means nothing.
        now: this node's clock.
        final_at: when the newest final view came, None before the first.
        sealed_at: when the newest seal came, None before the first.
        peers_connected: links to other members.
        peers_needed: how many of them make a quorum with us.
        held_back: why this keeper cannot, or must not, take part now; or nothing.
    """
    reasons = [
        ("chain", f"chain {chain}: {trouble}") for chain, trouble in chains.items() if trouble
    ]
    if phase == "outdated":
        return Health((*reasons, (phase, held_back)))
    if phase not in {"member", "follower"}:
        reasons.append((phase, f"the node is still in phase {phase!r}"))
        return Health(tuple(reasons))
    if phase == "member" and peers_connected < peers_needed:
        reasons.append(
            ("peers", f"{peers_connected} members linked, {peers_needed} make a quorum with us")
        )
    if held_back:
        reasons.append(("held_back", held_back))
    for name, at in (("final", final_at), ("sealed", sealed_at)):
        if at is None or now - at > STALE_VIEWS_S:
            age = "ever" if at is None else f"for {now - at:.0f} s"
            reasons.append((f"no_{name}_view", f"no view became {name} here {age}"))
    return Health(tuple(reasons))


def json_response(value: Any) -> Response:
    """Return a value as JSON; bytes are 0x text."""

    def plain(item: object) -> object:
        if isinstance(item, bytes):
            return "0x" + item.hex()
        raise TypeError(f"cannot show {type(item).__name__}")

    return Response(json.dumps(value, default=plain).encode())


def now() -> float:
    """Return the clock that ages are measured by."""
    return trio.current_time()
