"""Choose an opening's price limit, and refuse a limit before its order costs anything.

An owner could escape a loss with a limit that only the feed's price exceeds. From contract version
7 on, a limit must therefore allow the order's *bound*: the feed's price, worsened by its threshold.
"""

from keeper.common.amounts import dollars
from keeper.common.formatting import rate_text
from keeper.common.units import ceil_div
from keeper.trader.account.markets import Market
from keeper.trader.connection.errors import LIMIT_TOO_TIGHT, refusal

OPENING_SLIPPAGE_PPM = 20_000
"""How far beyond the present price an opening may be filled, unless its owner names a limit."""
_CENT_E8 = 10**6


def default_slippage_ppm(market: Market) -> int:
    """Return the default of an opening. It allows the bound after one more round of the feed."""
    return max(OPENING_SLIPPAGE_PPM, 3 * market.threshold_ppm if market.is_quoted else 0)


def refuse_tight_limit(market: Market, worst_e8: int, *, buys: bool) -> None:
    """Raise `RefusedError` if the venue would refuse a limit at the market's price."""
    bound = market.bound(buys=buys)
    if not (market.is_quoted and worst_e8) or (worst_e8 >= bound if buys else worst_e8 <= bound):
        return
    cents = ceil_div(bound, _CENT_E8) if buys else bound // _CENT_E8
    error = refusal(LIMIT_TOO_TIGHT, market.chain.id)
    error.remedy = (
        f"accept {dollars(cents * _CENT_E8 // 100)}, which is {rate_text(market.threshold_ppm)}"
        f" {'above' if buys else 'below'} the feed's price; a quote is usually much closer"
    )
    raise error


def refuse_passed_limit(planned: Market, now: Market, worst_e8: int, *, buys: bool) -> None:
    """Raise `RefusedError` if the price has moved too far for a limit since it was chosen."""
    refuse_tight_limit(now, worst_e8, buys=buys)
    side = 1 if buys else -1
    if worst_e8 and (now.price_e8 - worst_e8) * side > 0 >= (planned.price_e8 - worst_e8) * side:
        cause = refusal("perps: beyond the price limit", now.chain.id)
        cause.what = f"the order was not sent: after its wait, {cause.what}"
        raise cause
