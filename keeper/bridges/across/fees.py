"""Quote a transfer over the Across bridge from its API's `limits` and `suggested-fees` endpoints.

The sender deposits on the origin, and one of Across's relayers fills the deposit: it pays the
recipient from its own funds. Relayers do so only if the fee covers their gas and capital costs, and
an unfilled deposit is refunded hours later. The quote therefore offers 125 % of the suggested fee,
never more than the configured ceiling, and takes only amounts that relayers fill at once.

`LaneTerms` are the fee and capacity of a route; their `fault` is the reason why it is unusable.
"""

from dataclasses import dataclass, field, replace
from urllib.parse import urlencode

from keeper.bridges.port import LaneTerms
from keeper.bridges.services import Fetch, ServiceAnswer, ServiceQuote
from keeper.common.units import PPM, ceil_div

_OFFERED_FEE_PERCENT = 125
CALL_GAS_FACTOR = 5
"""The service prices a plain fill. A fill that also repays a loan uses up to this multiple."""


@dataclass(frozen=True, slots=True)
class AcrossApi:
    """The quote service.

    Args:
        url: its base URL; empty if there is none.
        key: sent as a bearer token, if set.
        required: whether a route is unusable without a quote, or offers the configured fee.
    """

    url: str = ""
    key: str = field(default="", repr=False)
    required: bool = False


async def quote(
    api: AcrossApi,
    route: dict[str, str | int],
    amount: int,
    ceiling: LaneTerms,
    *,
    seconds: int,
    with_calls: bool,
    fetch: Fetch,
) -> ServiceQuote:
    """Return the terms and time of a deposit. An amount of 0 quotes the largest instant one.

    `seconds` is the route's 95th-percentile latency, and no shorter time is quoted. `with_calls` is
    whether the fill also calls a contract, for example to repay a loan.
    """

    def unusable(reason: str) -> ServiceQuote:
        return ServiceQuote(replace(ceiling, fault=reason), seconds)

    def unanswered(answer: ServiceAnswer) -> ServiceQuote:
        hint = "; set api_key in the bridge's section" if answer.status in (401, 403) else ""
        reason = f"Across gave no quote: {answer.error}{hint}"
        if api.required or answer.status == 400:
            return unusable(reason)
        return ServiceQuote(ceiling, seconds, warning=f"{reason}; the configured fee is offered")

    headers = {"authorization": f"Bearer {api.key}"} if api.key else {}
    limits = await fetch("GET", f"{api.url}/limits?{urlencode(route)}", headers)
    if limits.error:
        return unanswered(limits)
    try:
        minimum = max(int(limits.body["minDeposit"]), 1)
        # Across counts a deposit of exactly the instant limit as a slow one.
        capacity = min(int(limits.body["maxDepositInstant"]) - 1, ceiling.capacity)
        if capacity < minimum:
            return unusable("relayers have no funds to fill a deposit at once")
        size = max(min(amount or capacity, capacity), minimum)
        query = urlencode(route | {"amount": size, "skipAmountLimit": "true"})
        fees = await fetch("GET", f"{api.url}/suggested-fees?{query}", headers)
        if fees.error:
            return unanswered(fees)
        gas_fee = max(int(fees.body["relayerGasFee"]["total"]), 0)
        rate_ppm = ceil_div(max(int(fees.body["totalRelayFee"]["total"]) - gas_fee, 0) * PPM, size)
        fill_s = int(fees.body["estimatedFillTimeSec"])
    except (TypeError, KeyError, ValueError, OverflowError):
        return unusable("Across sent a quote in an unknown format")
    if rate_ppm > ceiling.fee_ppm:
        return unusable(f"relayers ask {rate_ppm} ppm, above fee_ppm = {ceiling.fee_ppm}")
    gas_fee *= CALL_GAS_FACTOR if with_calls else 1
    fixed_fee = min(ceil_div(gas_fee * _OFFERED_FEE_PERCENT, 100), max(gas_fee, ceiling.fee_fixed))
    rate_ppm = min(ceil_div(rate_ppm * _OFFERED_FEE_PERCENT, 100), ceiling.fee_ppm)
    if fixed_fee > ceiling.fee_fixed:  # only a large deposit then stays below the ceiling
        spare_ppm = ceiling.fee_ppm - rate_ppm
        excess = (fixed_fee - ceiling.fee_fixed) * PPM
        if spare_ppm * capacity < excess:
            return unusable(
                f"relayers ask {gas_fee} for gas, above fee_fixed = {ceiling.fee_fixed}"
            )
        minimum = max(minimum, ceil_div(excess, spare_ppm))
    terms = replace(ceiling, fee_fixed=fixed_fee, fee_ppm=rate_ppm, capacity=capacity)
    return ServiceQuote(terms, max(seconds, fill_s), minimum)
