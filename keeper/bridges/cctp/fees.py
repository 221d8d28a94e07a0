"""Quote a CCTP transfer from Circle's fee and allowance endpoints.

    GET /v2/burn/USDC/fees/SOURCE/DESTINATION ─▶ [{finalityThreshold, minimumFee (basis points)}]
    GET /v2/fastBurn/USDC/allowance           ─▶ {allowance (whole USDC)}

The same service attests transfers, so a route is unusable while it does not answer. Circle attests
a fast transfer before finality, up to a total for all users (the allowance). If the fast fee is
above the ceiling or the allowance is too small, it attests after finality (a standard transfer),
and the quote has that time.

CCTP is Circle's USDC bridge. An attestation is Circle's signature of a burn, which allows the mint.
`LaneTerms` are a route's fee and capacity; their `fault` is the reason why it is unusable.
"""

import math
from contextlib import suppress
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Any

from keeper.bridges.cctp.message import FAST_THRESHOLD, FINALIZED_THRESHOLD
from keeper.bridges.port import LaneTerms
from keeper.bridges.services import UNKNOWN_ALLOWANCE, Fetch, ServiceQuote

BURN_LIMIT = 10_000_000 * 10**6
"""Circle's limit for one burn."""
_PPM_PER_BASIS_POINT = 100
_FEE_MULTIPLE = 2
"""The burn offers this multiple of the current fee. Circle charges only its actual fee."""


@dataclass(frozen=True, slots=True)
class FastAllowance:
    """The units of USDC that are left for fast transfers, or the reason why that is unknown."""

    units: int = 0
    error: str = ""

    def quote(self, amount: int, terms: LaneTerms, *, fast_s: int, standard_s: int) -> ServiceQuote:
        """Return a fast transfer within the allowance if it covers `amount`, or a standard one."""
        if standard_s <= fast_s:
            return ServiceQuote(terms, fast_s)
        if reason := self.shortage(min(amount, terms.capacity)):
            return _standard(terms, standard_s, reason)
        return ServiceQuote(replace(terms, capacity=min(terms.capacity, self.units)), fast_s)

    def shortage(self, amount: int) -> str:
        """Return why an amount cannot be sent fast, or an empty string."""
        if self.error:
            return f"{UNKNOWN_ALLOWANCE} ({self.error})"
        if self.units < max(amount, 1):
            return f"only {self.units // 10**6:,} USDC of the fast transfer allowance is left"
        return ""


async def read_allowance(service: str, fetch: Fetch) -> FastAllowance:
    """Return the allowance, which all routes share."""
    answer = await fetch("GET", f"{service}/v2/fastBurn/USDC/allowance")
    try:
        return FastAllowance(_scaled(answer.body["allowance"], 10**6))
    except TypeError, KeyError, ValueError, ArithmeticError:
        return FastAllowance(error=answer.error or "no number")


async def quote(
    service: str,
    domains: tuple[int, int],
    amount: int,
    terms: LaneTerms,
    *,
    fast_s: int,
    standard_s: int,
    fetch: Fetch,
) -> ServiceQuote:
    """Return the terms and time of a transfer; `terms.fee_ppm` is the fee ceiling.

    `domains` are CCTP's numbers for the origin and the destination chain.
    """

    def unusable(reason: str) -> ServiceQuote:
        return ServiceQuote(replace(terms, fault=reason), standard_s)

    ppm = await _read_fees(service, domains, fetch)
    if isinstance(ppm, str):
        return unusable(ppm)
    standard_ppm = ppm[FINALIZED_THRESHOLD]
    if standard_ppm > terms.fee_ppm:
        return unusable(f"the fee is {standard_ppm} ppm, above fee_ppm = {terms.fee_ppm}")
    capacity = min(terms.capacity, BURN_LIMIT)
    offered = min(terms.fee_ppm, _FEE_MULTIPLE * max(standard_ppm, ppm.get(FAST_THRESHOLD, 0)))
    priced = replace(terms, fee_ppm=offered, capacity=capacity)
    if standard_s <= fast_s:
        return ServiceQuote(priced, fast_s)
    if FAST_THRESHOLD not in ppm:
        return _standard(priced, standard_s, "Circle offers no fast transfer on this route")
    if ppm[FAST_THRESHOLD] > terms.fee_ppm:
        reason = f"the fast fee is {ppm[FAST_THRESHOLD]} ppm, above fee_ppm = {terms.fee_ppm}"
        return _standard(priced, standard_s, reason)
    allowance = await read_allowance(service, fetch)
    return allowance.quote(amount, priced, fast_s=fast_s, standard_s=standard_s)


async def exact_terms(
    service: str,
    domains: tuple[int, int],
    amount: int,
    terms: LaneTerms,
    threshold: int,
    fetch: Fetch,
) -> LaneTerms:
    """Return the terms of only a fast or only a standard transfer, at Circle's current fee."""
    ppm = await _read_fees(service, domains, fetch)
    if isinstance(ppm, str):
        return replace(terms, fault=ppm)
    if threshold not in ppm:
        return replace(terms, fault="Circle offers no fast transfer on this route")
    fault, capacity = "", min(terms.capacity, BURN_LIMIT)
    if ppm[threshold] > terms.fee_ppm:
        fault = f"the fee is {ppm[threshold]} ppm, above fee_ppm = {terms.fee_ppm}"
    elif threshold == FAST_THRESHOLD:
        fault = (await read_allowance(service, fetch)).shortage(min(amount, capacity))
    return replace(
        terms, fee_ppm=min(ppm[threshold], terms.fee_ppm), capacity=capacity, fault=fault
    )


async def current_fee_ppm(
    service: str, domains: tuple[int, int], threshold: int, fetch: Fetch
) -> int | None:
    """Return the fee at a finality threshold, or else that of a standard transfer."""
    ppm = await _read_fees(service, domains, fetch)
    return None if isinstance(ppm, str) else ppm.get(threshold, ppm[FINALIZED_THRESHOLD])


async def _read_fees(service: str, domains: tuple[int, int], fetch: Fetch) -> dict[int, int] | str:
    """Return the fee in ppm by finality threshold, or the reason why it is unknown."""
    fees = await fetch("GET", f"{service}/v2/burn/USDC/fees/{domains[0]}/{domains[1]}")
    if fees.error:
        return f"the attestation service is unavailable: {fees.error}"
    with suppress(TypeError, KeyError, ValueError, ArithmeticError):
        ppm = {
            row["finalityThreshold"]: _scaled(row["minimumFee"], _PPM_PER_BASIS_POINT)
            for row in fees.body
        }
        if FINALIZED_THRESHOLD in ppm:
            return ppm
    return "the attestation service sent a fee table in an unknown format"


def _standard(terms: LaneTerms, seconds: int, reason: str) -> ServiceQuote:
    warning = f"{reason}, so a transfer takes about {math.ceil(seconds / 60)} minutes"
    return ServiceQuote(terms, seconds, warning=warning)


def _scaled(number: Any, factor: int) -> int:
    """Return a JSON number times a factor, rounded up."""
    if type(number) not in (int, float) or number < 0:
        raise ValueError(f"{number!r} is not an amount")
    return math.ceil(Decimal(str(number)) * factor)
