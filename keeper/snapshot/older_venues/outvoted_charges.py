"""Charge an owner its advantage from a liquidation at an outvoted feed (older_venues/outvoted.py).

The owner owes it to the venue's pool by an entry in the ledger, and pays it like any other loss.
"""

from collections.abc import Iterator

from keeper.common.units import ChainId
from keeper.contracts.records.awards import executions
from keeper.contracts.records.ledger import Key
from keeper.contracts.records.positions import pool_account
from keeper.snapshot import clock
from keeper.snapshot.competition.open_awards import with_prices
from keeper.snapshot.competition.state import OpenAward, auctions_in
from keeper.snapshot.decisions import Context
from keeper.snapshot.older_venues.outvoted import AwardPrices, advantage


def charge_entries(context: Context) -> Iterator[tuple[Key, int]]:
    """Yield the ledger entries for the executions that this view's cut is the first to show."""
    executed = {decision.leaf for decision in context.executed if decision.kind == "Award"}
    if not executed:
        return
    # The key has the chain, because a forged award can repeat a task's id on another one.
    awards = {
        (award.task.target.chain, award.task.id): award
        for award in _outvoted_awards(context)
        if award.leaf in executed
    }
    for spec, records in context.chains_at_cut() if awards else ():
        for execution in executions(spec, records):
            award = awards.get((spec.id, execution.task))
            if award is None:
                continue
            prices = with_prices(context, award, clock.now_on(context, spec.id)).prices
            if prices and (owed := advantage(context, award.task, prices, execution)):
                venue = award.task.target.venue
                yield (spec.id, venue, execution.account), owed
                yield (spec.id, venue, pool_account(context.network, spec.id)), -owed


def chargeable_accounts(context: Context) -> set[bytes]:
    """Return the accounts with an open award at a feed that favours them by `confidence_ppm`.

    They may have no credit. The venue deducts only the losses that it knows from a credit, so the
    owner could open a position on the collateral that it owes. A smaller error is usual for a slow
    feed in a crash, and the margin covers it.
    """
    return {
        award.task.target.account
        for award in _outvoted_awards(context)
        if award.prices and _is_far_off(context, award.task.target.chain, award.prices)
    }


def _is_far_off(context: Context, chain: ChainId, prices: AwardPrices) -> bool:
    if prices.may_have_worked and clock.now_on(context, chain) <= prices.followed_at:
        return False  # the feed may only be the first to show a move
    least_ppm = context.parameters.breakers.confidence_ppm
    answers_e8 = prices.low_e8, prices.high_e8
    return any(prices.favours_owner(answer_e8, least_ppm) for answer_e8 in answers_e8)


def _outvoted_awards(context: Context) -> list[OpenAward]:
    awards = auctions_in(context.previous_states).awards
    return [award for award in awards if award.prices and award.prices.was_outvoted]
