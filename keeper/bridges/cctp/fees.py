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
from dataclasses import replace
from decimal import Decimal
from typing import Any

from keeper.bridges.cctp.message import FAST_THRESHOLD, FINALIZED_THRESHOLD
from keeper.bridges.port import LaneTerms
from keeper.bridges.services import Fetch, ServiceQuote

BURN_LIMIT = 10_000_000 * 10**6
"""Circle's limit for one burn."""
_PPM_PER_BASIS_POINT = 100
_FEE_MULTIPLE = 2
"""The burn offers this multiple of the current fee. Circle charges only its actual fee."""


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

    fees = await fetch("GET", f"{service}/v2/burn/USDC/fees/{domains[0]}/{domains[1]}")
    if fees.error:
        return unusable(f"the attestation service is unavailable: {fees.error}")
    try:
        ppm = {
            row["finalityThreshold"]: _scaled(row["minimumFee"], _PPM_PER_BASIS_POINT)
            for row in fees.body
        }
        standard_ppm = ppm[FINALIZED_THRESHOLD]
    except (TypeError, KeyError, ValueError, ArithmeticError):
        return unusable("the attestation service sent a fee table in an unknown format")
    if standard_ppm > terms.fee_ppm:
        return unusable(f"the fee is {standard_ppm} ppm, above fee_ppm = {terms.fee_ppm}")
    capacity = min(terms.capacity, BURN_LIMIT)
    offered = min(terms.fee_ppm, _FEE_MULTIPLE * max(standard_ppm, ppm.get(FAST_THRESHOLD, 0)))
    priced = replace(terms, fee_ppm=offered, capacity=capacity)
    if standard_s <= fast_s:
        return ServiceQuote(priced, fast_s)

    def standard(reason: str) -> ServiceQuote:
        warning = f"{reason}, so a transfer takes about {math.ceil(standard_s / 60)} minutes"
        return ServiceQuote(priced, standard_s, warning=warning)

    if FAST_THRESHOLD not in ppm:
        return standard("Circle offers no fast transfer on this route")
    if ppm[FAST_THRESHOLD] > terms.fee_ppm:
        return standard(
            f"the fast fee is {ppm[FAST_THRESHOLD]} ppm, above fee_ppm = {terms.fee_ppm}"
        )
    answer = await fetch("GET", f"{service}/v2/fastBurn/USDC/allowance")
    try:
        allowance = _scaled(answer.body["allowance"], 10**6)
    except (TypeError, KeyError, ValueError, ArithmeticError):
        return standard(f"the fast transfer allowance is unknown ({answer.error or 'no number'})")
    if allowance < max(min(amount, capacity), 1):
        return standard(f"only {allowance // 10**6:,} USDC of the fast transfer allowance is left")
    return ServiceQuote(replace(priced, capacity=min(capacity, allowance)), fast_s)


def _scaled(number: Any, factor: int) -> int:
    """Return a JSON number times a factor, rounded up."""
    if type(number) not in (int, float) or number < 0:
        raise ValueError(f"{number!r} is not an amount")
    return math.ceil(Decimal(str(number)) * factor)
