"""Query the HTTP services of bridges: fee quotes, limits and attestations (signed proofs).

`LaneTerms` are a bridge's fees and largest amount for one crossing.
"""

import json
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol, runtime_checkable

import trio

from keeper import __version__
from keeper.bridges.port import AttestedBridge, Crossing, LaneTerms, Transfer
from keeper.common.endpoint_url import EndpointUrl
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.schedule import Backoff
from keeper.web.remote import Remote, Service

SERVICE = Service(timeout_s=5, max_bytes=1 << 20, longest_pause_s=600, backoff=Backoff(10, 300))
REQUESTS_PER_S, BURST = 20, 10
"""A token bucket for each host. Circle blocks a client for five minutes after more than 35 requests
in a second, and the rest is a margin for requests that the network delays."""
_bucket_full_at = trio.lowlevel.RunVar[dict[tuple[str, int], float]]("bridge services")
UNKNOWN_ALLOWANCE = "the fast transfer allowance is unknown"
"""Begins the warning of a quote that is slow only because a request has failed."""
_MAX_ERROR_CHARS = 160
"""Characters of a service's own error message that are shown to the user."""
# Circle's `delayReason` codes. A fast transfer is attested before the origin block is final.
_DELAY_REASONS = {
    "insufficient_fee": "the fee offered is too low for a fast transfer",
    "amount_above_max": "the amount is above the limit for a fast transfer",
    "insufficient_allowance_available": "Circle's fast transfer allowance is used up",
}


@dataclass(frozen=True, slots=True)
class ServiceAnswer:
    """A JSON body, or the reason why there is none. The status is 0 without an HTTP response."""

    body: Any = None
    error: str = ""
    status: int = 200


Fetch = Callable[..., Awaitable[ServiceAnswer]]
"""Takes the method, the URL and optionally the headers and a JSON body, like `fetch_json`."""


@dataclass(frozen=True, slots=True)
class ServiceQuote:
    """The fee, capacity and time that a service offers. `terms.fault` is why it offers none.

    If the fee pays for calls on arrival, `plain` is the offer for a transfer without them.
    """

    terms: LaneTerms
    seconds: int
    min_amount: int = 1
    warning: str = ""
    plain: ServiceQuote | None = None


@runtime_checkable
class QuotingBridge(Protocol):
    """A bridge whose fee, limits and time come from a service."""

    async def service_quote(
        self, crossing: Crossing, amount: int, terms: LaneTerms, fetch: Fetch
    ) -> ServiceQuote:
        """Return the terms for an amount. The configured fee in `terms` is the ceiling."""


@runtime_checkable
class MeteredBridge(Protocol):
    """A bridge that takes only its current fee, however high a transfer's ceiling is."""

    async def current_fee_ppm(self, crossing: Crossing, fetch: Fetch) -> int | None:
        """Return the fee that its service names, or None without an answer."""


@runtime_checkable
class FilledBridge(Protocol):
    """A bridge whose relayers fill a deposit only if its fee covers their gas."""

    def fill_gas(self, *, with_calls: bool = False) -> int:
        """Return the gas that a fill is assumed to use."""

    def smallest_deposit(self, terms: LaneTerms, gas_fee: int, /) -> int:
        """Return the least amount whose fee ceiling covers a gas fee, both in token units."""


async def fetch_json(
    method: str, url: str, headers: Mapping[str, str] | None = None, body: Any = None
) -> ServiceAnswer:
    """Send a request and return the answer. Failures are returned, not raised."""
    headers = {"User-Agent": f"flowkeeper/{__version__}", "Accept": "application/json"} | dict(
        headers or {}
    )
    try:
        remote = Remote(url, SERVICE)
        await _wait_for_turn(remote.url)
        # Quotes change nothing, and a second request for an attestation does no harm.
        response = await remote.request(method, json=body, headers=headers, repeatable=True)
    except (RemoteFault, ConfigError) as error:
        return ServiceAnswer(error=str(error), status=0)
    return _parsed(response.origin, response.status, response.body)


async def _wait_for_turn(url: EndpointUrl) -> None:
    """Wait until a request fits into its host's token bucket."""
    _bucket_full_at.set(full_at := _bucket_full_at.get({}))
    host, now = (url.host, url.port), trio.current_time()
    full_at[host] = max(full_at.get(host, now), now) + 1 / REQUESTS_PER_S
    if (wait_s := full_at[host] - now - BURST / REQUESTS_PER_S) > 0:
        await trio.sleep(wait_s)


def _parsed(host: str, status: int, raw: bytes) -> ServiceAnswer:
    try:
        body = json.loads(raw)
    except ValueError, RecursionError:
        body = None
    if status == 200:
        return ServiceAnswer(body, "" if body is not None else f"{host} did not answer with JSON")
    message = (body.get("message") or body.get("error")) if isinstance(body, dict) else None
    if isinstance(message, dict):  # Across nests its errors
        message = message.get("message")
    detail = f": {str(message)[:_MAX_ERROR_CHARS]!r}" if message else ""
    return ServiceAnswer(error=f"{host} answered HTTP {status}{detail}", status=status)


async def fetch_proof(
    bridge: AttestedBridge, transfer: Transfer, fetch: Fetch = fetch_json
) -> tuple[Transfer | None, str]:
    """Return the transfer with its attestation, or None and the reason for the delay."""
    answer = await fetch("GET", bridge.proof_url(transfer))
    if answer.status == 404:
        return None, "the attestation service has not seen the transfer yet (HTTP 404)"
    if answer.error:
        return None, f"the attestation service failed: {answer.error}"
    proven = bridge.proven(transfer, answer.body)
    if proven is not None:
        return proven, ""
    rows = answer.body.get("messages") if isinstance(answer.body, dict) else None
    for row in rows if isinstance(rows, list) else ():
        if isinstance(row, dict) and row.get("delayReason"):
            code = str(row["delayReason"])[:_MAX_ERROR_CHARS]
            return (
                None,
                f"the attestation waits for finality: {_DELAY_REASONS.get(code, repr(code))}",
            )
    return None, "the attestation service is waiting for block confirmations"
