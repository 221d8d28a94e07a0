"""Find a plan's choices that can lose funds. `deploy` refuses them, and `verify` fails for them.

A test network needs fewer feeds and lower fees, because testnets have few feeds and free gas.
"""

from collections.abc import Iterator, Mapping

from keeper.common.chains.finality import LOCAL_CHAINS, TESTNETS
from keeper.common.units import ChainId, symbol_text
from keeper.margin.feeds import feeds_by_asset
from keeper.network.deploy import plan_faults
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.known_feeds import KNOWN_FEEDS
from keeper.network.deploy.network_plan import NetworkPlan
from keeper.network.verify.feed_times import (
    CHECKED_ROUNDS,
    contradiction,
    is_untimed,
    recent_rounds,
)
from keeper.network.verify.tokens import planned_feeds
from keeper.settings.parameters import Parameters, RiskGroup
from keeper.transactions.sessions.session import Session

MIN_FEEDS = 3
"""The fewest with which keepers can tell a frozen feed from a wrong one."""
MAX_HEARTBEAT_S = 3_600
"""A frozen price counts as fresh for a whole heartbeat."""
FILL_GAS, RELAY_GAS = 250_000, 110_000
"""The gas of an order's fill, and of the call whose cost is a chain's `transaction_cost`."""


def is_test_network(plan: NetworkPlan) -> bool:
    """Return whether every chain is a known testnet or a local one."""
    return all(chain.id in TESTNETS or chain.id in LOCAL_CHAINS for chain in plan.chains)


async def plan_risks(
    session: Session,
    plan: NetworkPlan,
    timings: Mapping[ChainId, BlockTiming],
    parameters: Parameters,
) -> list[str]:
    """Return each risk with its remedy, for a plan that passed `check_plan`."""
    risks = list(stated_risks(plan, timings, parameters))
    for chain in plan.chains:
        for market in chain.markets:
            feed = f"the feed of {symbol_text(market.symbol)} on chain {chain.id}"
            rpc = session.rpc(chain.id)
            if market.feed in timings[chain.id].untimed_feeds and await is_untimed(
                rpc, market.feed
            ):
                risks.append(
                    f"the last {CHECKED_ROUNDS} rounds of {feed} have no time of observation, so"
                    " traders may know an order's price: choose another feed"
                )
            if text := contradiction(market, await recent_rounds(rpc, market.feed)):
                risks.append(f"{feed} contradicts the plan: {text}")
    return risks


def stated_risks(
    plan: NetworkPlan, timings: Mapping[ChainId, BlockTiming], parameters: Parameters
) -> Iterator[str]:
    """Yield the risks that need no further reading of a chain."""
    for chain in (chain for chain in plan.chains if chain.markets):
        gas_cost = parameters.margin.chain_of[chain.id].transaction_cost * FILL_GAS // RELAY_GAS
        if chain.fill_fee < (least := 1 if is_test_network(plan) else max(1, gas_cost)):
            yield (
                f"with a fill_fee of {chain.fill_fee:_} on chain {chain.id}, orders can use up the"
                f" members' gas: set it to {least:_} or more"
            )
        known = KNOWN_FEEDS.get(chain.id)
        if known and known.sequencer and not any(chain.sequencer):
            yield (
                f"orders on chain {chain.id} can get old prices after an outage:"
                f' set sequencer = "{known.sequencer}"'
            )
    if not is_test_network(plan):
        yield from _weak_feeds(plan, parameters)
    warnings = (
        plan_faults.bond_value_warning(plan, timings),
        plan_faults.free_coins_warning(plan),
    )
    yield from filter(None, warnings)


def founding_risks(plan: NetworkPlan, parameters: Parameters) -> Iterator[str]:
    """Yield the risks that end once the first committee is registered."""
    if not is_test_network(plan) and not parameters.rotation.admitted:
        yield "four refundable bonds could take the first ceremony: list the operators as members"


def _weak_feeds(plan: NetworkPlan, parameters: Parameters) -> Iterator[str]:
    listed = [
        (chain.id, feed)
        for chain in plan.chains
        for feed in (*planned_feeds(chain), *plan.extra_feeds(chain.id))
    ]
    margin = parameters.margin
    underlying = {row.symbol: row.underlying for row in margin.assets}
    underlying |= {row.symbol: row.underlying for row in margin.markets}
    volatile = {
        name
        for name, coin in underlying.items()
        if margin.underlying_of[coin].group != RiskGroup.STABLE
    }
    for name, feeds in feeds_by_asset(listed, parameters).items():
        if len(feeds) < MIN_FEEDS:
            yield (
                f"{symbol_text(name)} has {len(feeds)} of the {MIN_FEEDS} feeds with which keepers"
                f" outvote a frozen one: list it on {MIN_FEEDS} chains, or remove it"
            )
    for chain, feed in listed:
        if feed.market in volatile and feed.heartbeat_s > MAX_HEARTBEAT_S:
            yield (
                f"a frozen price of {symbol_text(feed.market)} on chain {chain} would count for"
                f" {feed.heartbeat_s:,} s: state a heartbeat_s of at most {MAX_HEARTBEAT_S:,}"
            )
