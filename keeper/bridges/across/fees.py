"""Quote a transfer over the Across bridge from its API.

The sender deposits on the origin, and one of Across's relayers fills the deposit: it pays the
recipient from its own funds. Relayers do so only if the fee covers their gas and capital costs, and
an unfilled deposit is refunded hours later. The quote therefore offers 125 % of the suggested fee,
and a reserve for gas that becomes dearer before the fill. It never offers more than the configured
ceiling, and takes only amounts that relayers fill at once.

Only the legacy API prices such a deposit (`suggested-fees`) and reports how much relayers fill at
once (`limits`). The current API (`POST /v1/quotes`), which needs a key, prices Across's own route,
and that can be cheaper than a deposit that relayers fill. It is asked when the legacy API fails,
and the deposit then offers the ceiling's rate. Its limits (`GET /v1/capabilities`) cover all of
Across's bridges, so they bound a deposit but do not show that relayers fill it at once.

A quote supplies only fees, limits and a time. The keeper builds the deposit from its own settings,
without an exclusive relayer; docs/how-to/configure-bridges.md gives the reasons.
"""

from contextlib import suppress
from dataclasses import dataclass, field, replace
from fractions import Fraction
from typing import Any, NamedTuple
from urllib.parse import urlencode

from keeper.bridges.port import LaneTerms
from keeper.bridges.services import Fetch, ServiceAnswer, ServiceQuote
from keeper.common.hashing import keccak
from keeper.common.units import PPM, ceil_div

_OFFERED_FEE_PERCENT = 125
_GAS_RESERVE_PPM = 1_000
"""A deposit offers at least this share of its amount for gas, up to `fee_fixed`. When a crash
begins, a rollup's fee can rise a hundredfold between the quote and the fill."""
FILL_GAS = 120_000
"""The assumed gas of a plain fill, from which the relayers' fee in a crash is estimated."""
CALL_GAS_FACTOR = 5
"""The service prices a plain fill. A fill that also repays a loan uses up to this multiple."""
_MAX_RELAYER_FILL_S = 60
"""A slower quote of the current API is for another bridge, which Across may choose for a route."""
_INTEGRATOR_DELIMITER = bytes.fromhex("1dc0de")
_QUOTED_ACCOUNT = "0x" + keccak(b"flowkeeper across quote")[12:].hex()
"""The current API requires a depositor. Only its price is used, so the keeper's is not revealed."""
_MALFORMED = (TypeError, KeyError, ValueError, OverflowError, ZeroDivisionError, AttributeError)
_UNKNOWN_FORMAT = ServiceAnswer(error="its format is unknown")


@dataclass(frozen=True, slots=True)
class AcrossApi:
    """The quote service.

    Args:
        url: the base URL of its legacy API; empty if there is none.
        key: sent as a bearer token, if set.
        required: whether a route is unusable without a quote, or offers the configured fee.
        current_url: the base URL of its current API; empty if that is not used.
        integrator_id: two bytes, or empty.
    """

    url: str = ""
    key: str = field(default="", repr=False)
    required: bool = False
    current_url: str = ""
    integrator_id: bytes = b""

    @property
    def deposit_tag(self) -> bytes:
        """The bytes after a deposit's call data, by which Across recognises the integrator."""
        return self.integrator_id and _INTEGRATOR_DELIMITER + self.integrator_id

    async def legacy(
        self, path: str, query: dict[str, str | int], expected: str, fetch: Fetch
    ) -> ServiceAnswer:
        """Return an answer of the legacy API. One without the key `expected` is a failure."""
        if self.integrator_id:
            query = query | {"integratorId": "0x" + self.integrator_id.hex()}
        answer = await fetch("GET", f"{self.url}/{path}?{urlencode(query)}", self.headers)
        if answer.error or (isinstance(answer.body, dict) and expected in answer.body):
            return answer
        return _UNKNOWN_FORMAT

    def advice(self, status: int) -> str:
        """Return a clause that names the settings which may have caused a refusal, or ""."""
        settings = {"api_key": self.key, "integrator_id": self.integrator_id}
        missing = " and ".join(name for name, value in settings.items() if not value)
        if missing and status in (401, 403, 429):
            return f"; set {missing} in the bridge's section"
        return "; check api_key in the bridge's section" if status in (401, 403) else ""

    @property
    def headers(self) -> dict[str, str]:
        """The headers of every request."""
        return {"authorization": f"Bearer {self.key}"} if self.key else {}


class _Price(NamedTuple):
    """The relayers' whole fee and its part for gas, in units of the token, and the fill time."""

    total: int
    gas: int
    fill_s: int
    is_lower_bound: bool = False


async def _current_limits(
    api: AcrossApi, route: dict[str, str | int], fetch: Fetch
) -> tuple[ServiceAnswer, dict[str, int]]:
    """Return the current API's answer about a route, and those of `min` and `max` that it has."""
    query = {
        "originChainId": route["originChainId"],
        "originToken": route["inputToken"],
        "destinationChainId": route["destinationChainId"],
        "destinationToken": route["outputToken"],
    }
    answer = await fetch("GET", f"{api.current_url}/capabilities?{urlencode(query)}", api.headers)
    limits = {}
    for name in ("min", "max"):
        with suppress(*_MALFORMED):  # an absent bound is unknown
            bound = answer.body["capabilities"]["limits"][name]
            limits[name] = int(bound["amount"] if isinstance(bound, dict) else bound)
    return answer, limits


async def _price(
    api: AcrossApi, route: dict[str, str | int], size: int, limits: ServiceAnswer, fetch: Fetch
) -> _Price | ServiceAnswer:
    """Return the price of a deposit, or the answer that has none."""
    answer = limits
    if limits.status:  # a rescue does not wait for a second timeout of the same host
        query: dict[str, str | int] = {**route, "amount": size, "skipAmountLimit": "true"}
        answer = await api.legacy("suggested-fees", query, "totalRelayFee", fetch)
    if not answer.error:
        body = answer.body
        total, gas = (int(body[part]["total"]) for part in ("totalRelayFee", "relayerGasFee"))
        return _Price(total, max(gas, 0), int(body["estimatedFillTimeSec"]))
    if not api.current_url or answer.status == 400:
        return answer
    origin = {"chainId": route["originChainId"], "address": route["inputToken"]}
    destination = {"chainId": route["destinationChainId"], "address": route["outputToken"]}
    request = {
        "origin": {"token": origin, "amount": str(size), "depositor": _QUOTED_ACCOUNT},
        "destination": {"token": destination, "recipient": _QUOTED_ACCOUNT},
        "amountType": "exact_input",
    }
    current = await fetch("POST", f"{api.current_url}/quotes", api.headers, request)
    try:
        price = _current_price(current.body, size)
    except _MALFORMED:
        return current if current.error else _UNKNOWN_FORMAT
    return price if price.fill_s <= _MAX_RELAYER_FILL_S else answer


def _current_price(body: Any, size: int) -> _Price:
    """Return the price in a quote of the current API, which states gas only in dollars."""
    total = max(size - int(body["destination"]["amount"]), 0)
    try:
        gas_usd = sum(
            Fraction(row["amountUsd"])
            for row in body["gasEstimates"]
            if row["effect"] == "included_in_transfer_fee"
        )
        gas = min(total, int(total * gas_usd / Fraction(body["fee"]["totalFee"]["amountUsd"])))
    except _MALFORMED:
        gas = 0
    # Without a known part for gas, all of it counts as gas, so that a smaller deposit pays it too.
    fill_s = ceil_div(int(body["expectedFillTimeMs"]), 1000)
    return _Price(total, gas if gas > 0 else total, fill_s, is_lower_bound=True)


async def quote(
    api: AcrossApi,
    route: dict[str, str | int],
    amount: int,
    ceiling: LaneTerms,
    *,
    seconds: int,
    with_calls: bool,
    fetch: Fetch,
    with_reserve: bool = True,
) -> ServiceQuote:
    """Return the terms and time of a deposit. An amount of 0 quotes the largest instant one.

    `seconds` is the route's 95th-percentile latency, and no shorter time is quoted. `with_calls` is
    whether the fill also calls a contract, for example to repay a loan. Without `with_reserve`,
    the deposit offers exactly the suggested fee.
    """

    def unusable(reason: str) -> ServiceQuote:
        return ServiceQuote(replace(ceiling, fault=reason), seconds)

    def unanswered(answer: ServiceAnswer) -> ServiceQuote:
        reason = f"Across gave no quote: {answer.error}{api.advice(answer.status)}"
        if api.required or answer.status == 400:
            return unusable(reason)
        return ServiceQuote(ceiling, seconds, warning=f"{reason}; the configured fee is offered")

    limits, warning = await api.legacy("limits", route, "maxDepositInstant", fetch), ""
    minimum = 1
    if limits.error and limits.status != 400 and api.current_url:
        answer, known = await _current_limits(api, route, fetch)
        if not answer.status:  # a rescue does not wait for a second timeout of the same host
            return unanswered(limits)
        minimum = max(known.get("min", 1), 1)
        capacity = max(0, min(known.get("max", ceiling.capacity), ceiling.capacity))
        ceiling = replace(ceiling, capacity=capacity)
    try:
        if not limits.error:
            minimum = max(int(limits.body["minDeposit"]), 1)
            # Across counts a deposit of exactly the instant limit as a slow one.
            capacity = min(int(limits.body["maxDepositInstant"]) - 1, ceiling.capacity)
        elif api.current_url and amount and limits.status != 400:
            capacity = min(max(amount, minimum), ceiling.capacity)
            warning = f"the amount that relayers fill at once is not known: {limits.error}"
            warning += api.advice(limits.status)
        else:
            return unanswered(limits)
        if capacity < minimum:
            return unusable("relayers have no funds to fill a deposit at once")
        size = max(min(amount or capacity, capacity), minimum)
        price = await _price(api, route, size, limits, fetch)
    except _MALFORMED:
        return unusable("Across sent a quote in an unknown format")
    if isinstance(price, ServiceAnswer):
        return unanswered(price)
    bounds = ServiceQuote(replace(ceiling, capacity=capacity), seconds, minimum, warning)
    plain = _offer(price, price.gas, size, bounds, with_reserve)
    if not with_calls:
        return plain
    return replace(
        _offer(price, price.gas * CALL_GAS_FACTOR, size, bounds, with_reserve), plain=plain
    )


def smallest_deposit(ceiling: LaneTerms, gas_fee: int, rate_ppm: int) -> int:
    """Return the amount from which a ceiling allows a fee; more than its capacity if none does."""
    excess, spare_ppm = gas_fee - ceiling.fee_fixed, ceiling.fee_ppm - rate_ppm
    if excess <= 0:
        return 0
    return ceil_div(excess * PPM, spare_ppm) if spare_ppm > 0 else ceiling.capacity + 1


def _offer(
    price: _Price, gas_fee: int, size: int, bounds: ServiceQuote, with_reserve: bool
) -> ServiceQuote:
    """Return the offer for a deposit of `size`, within the fee ceiling and limits of `bounds`."""
    ceiling, seconds = bounds.terms, bounds.seconds
    minimum, capacity, warning = bounds.min_amount, ceiling.capacity, bounds.warning
    rate_ppm = ceil_div(max(price.total - price.gas, 0) * PPM, size)
    if rate_ppm > ceiling.fee_ppm:
        reason = f"relayers ask {rate_ppm} ppm, above fee_ppm = {ceiling.fee_ppm}"
        return ServiceQuote(replace(ceiling, fault=reason), seconds)
    percent, reserve_ppm = (_OFFERED_FEE_PERCENT, _GAS_RESERVE_PPM) if with_reserve else (100, 0)
    fixed_fee = min(ceil_div(gas_fee * percent, 100), max(gas_fee, ceiling.fee_fixed))
    fixed_fee = max(fixed_fee, min(size * reserve_ppm // PPM, ceiling.fee_fixed))
    rate_ppm = min(ceil_div(rate_ppm * percent, 100), ceiling.fee_ppm)
    if fixed_fee > ceiling.fee_fixed:  # only a large deposit then stays below the ceiling
        smallest = smallest_deposit(ceiling, fixed_fee, rate_ppm)
        reason = f"relayers ask {gas_fee} for gas, above fee_fixed = {ceiling.fee_fixed}"
        if capacity < smallest:
            return ServiceQuote(replace(ceiling, fault=reason), seconds)
        minimum = max(minimum, smallest)
        warning = warning or f"{reason}, so the smallest deposit is larger"
    if price.is_lower_bound:
        warning = warning or "the relayers' rate is not known; the configured rate is offered"
        rate_ppm, fixed_fee = ceiling.fee_ppm, min(fixed_fee, ceiling.fee_fixed)
    terms = replace(ceiling, fee_fixed=fixed_fee, fee_ppm=rate_ppm)
    return ServiceQuote(terms, max(seconds, price.fill_s), minimum, warning)
