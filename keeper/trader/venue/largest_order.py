"""Find the largest opening that an account's collateral and its venue's pool allow."""

from bisect import bisect_left

from keeper.common.units import PPM, ppm_ceil, symbol
from keeper.contracts.records.positions import pool_account
from keeper.snapshot.queries.outcomes import RequestKind
from keeper.trader.account.figures import RESERVE_MOVE_PPM
from keeper.trader.account.markets import Market
from keeper.trader.account.newest import read_venue
from keeper.trader.account.statement import Missing, Statement
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection
from keeper.trader.venue import credit
from keeper.trader.venue.order_credit import read_credit_use
from keeper.trader.venue.trigger_outlook import TriggerOutlook


def pool_room(connection: Connection, market: Market, side: int) -> int | None:
    """Return the largest size that the pool covers on a side (1 or -1), or None for any size."""
    chain = market.chain
    if market.fill_fee is None:  # a venue of the first release has no such limit
        return None
    pool = pool_account(connection.spec, chain.id)
    ((limit, _, expiry, _),) = read_venue(connection, chain, "credit", pool)
    if expiry < connection.clock(chain.id):
        return 0
    if not market.gap_ppm:
        return None
    # The pool's credit must cover its loss (`at_risk`) from a price jump of `gap_ppm`.
    (at_risk,) = read_venue(connection, chain, "at_risk")
    room = market.size_for(max(0, limit - at_risk) * PPM // market.gap_ppm)
    if connection.spec.contracts_on(chain.id).exempts_smaller_side:
        (skew,) = read_venue(connection, chain, "skew", symbol(market.name))
        room = max(room, -side * int(skew))
    return room


def largest_opening(
    connection: Connection, statement: Statement, market: Market, side: int, closed: int = 0
) -> int:
    """Return the largest size to open on a side, after a close of `closed` in the same market.

    The size still fits if the price moves by `RESERVE_MOVE_PPM` while its credit is requested.
    No trigger at another venue can then leave it to be liquidated, for which an order is refused.

    Raises:
        RefusedError: the account's equity is unknown.
    """
    statement = statement.after_requests({RequestKind.LEND, RequestKind.WITHDRAW})
    if statement.state.equity_uusd is None:
        raise RefusedError("the largest size is unknown, because a price is missing")
    if cause := statement.unknown.get(Missing.COINS):
        raise RefusedError(f"the largest size is unknown, as is the bitcoin collateral: {cause}")
    place = market.chain.id, connection.address(market.chain, "Perps")
    others = {other: limit for other, limit in statement.credits.items() if other != place}
    others |= credit.without_unused(statement, others)
    use = read_credit_use(connection, market, closed, statement.state.pending)
    lost = credit.unseen_loss(connection, market.chain)

    outlook = TriggerOutlook.of(statement)
    earlier = outlook.dangers()
    outlook = outlook.after_trade(market, side * closed) if closed else outlook

    def is_refused(size: int) -> bool:
        limit = use.after(market, size, RESERVE_MOVE_PPM) + lost
        if statement.shortfall(others | {place: limit}):
            return True
        if not outlook.triggers:
            return False
        after = outlook.after_trade(market, side * ppm_ceil(size, PPM + RESERVE_MOVE_PPM))
        return any(one.is_one_sided and one not in earlier for one in after.dangers())

    bound = market.size_for(max(0, statement.state.equity_uusd) * PPM // market.initial_ppm)
    if (room := pool_room(connection, market, side)) is not None:
        bound = min(bound, room * (PPM - RESERVE_MOVE_PPM) // PPM)
    step = max(1, bound // PPM)  # `range` cannot hold every size of a token with 18 decimals
    return rounded_size(step * bisect_left(range(step, bound + 1, step), True, key=is_refused))


def rounded_size(size: int) -> int:
    """Round a size down to four significant digits."""
    step: int = 10 ** max(0, len(str(size)) - 4)
    return size - size % step
