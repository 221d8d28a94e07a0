"""A loan on Ethereum that is protected on a calm day is rescued at the fees of a crash."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from keeper.bridges import known
from keeper.bridges.across.fees import FILL_GAS
from keeper.bridges.ccip.lane import Ccip
from keeper.bridges.port import BridgeCall
from keeper.bridges.quotes import GasFunds, check_routes
from keeper.bridges.settings import bridges_of
from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import BlockRef
from keeper.common.chains.facts import GWEI, crash_fee
from keeper.common.units import USD
from keeper.guard.planner import PlannedAccount, plan
from keeper.guard.protection import assess
from keeper.guard.rescue import AUTO, GuardSettings
from keeper.guard.sources.own_bridge import OwnBridge, crash_fee_rise
from keeper.guard.sources.own_funds import OwnFunds
from keeper.standalone.holdings import _prepaid_delivery
from keeper.venues.loans.balances import ChainFunds
from keeper.venues.loans.gas_reserve import GasNeed
from keeper.venues.loans.position import Position, TokenPosition
from tests.support.guard.loan_sources import SourceEnv
from tests.unit.bridges.stub_routes import BASE, ME, chain_of, service
from tests.unit.guard.planner.sample_loans import AUTOMATIC, FAR, HERE, RICH, SELL, loan

ETHEREUM, CALM_GWEI = 1, 0.5
MARKET = SimpleNamespace(repay=lambda *_: BridgeCall(ETHEREUM, ME, b"repay"))


async def guard(gwei, health, *, away=0, here=0, debt=60_000, target=AUTO, instant=200_000, **keys):
    """Return a loan's protection, and the transfer over Across that the guard would send."""
    row = known.section("across", "USDC", (ETHEREUM, BASE)) | {"service": "http://127.0.0.1:9"}
    (bridge,) = bridges_of({"it": row | keys}, bytes(32), "keeper.toml")
    env = SourceEnv([bridge], (ETHEREUM, BASE), MARKET)
    env.seconds = 24
    for chain, fee, held in ((ETHEREUM, int(gwei * GWEI), here), (BASE, GWEI // 100, away)):
        env.hold(chain, base_fee=fee, tokens={known.tokens(chain)["USDC"]: held * USD})
    (route,) = env.routes.into(ETHEREUM)
    chains = {one: chain_of(one, 0) for one in (ETHEREUM, BASE)}
    heads = {chain: BlockRef(chain, 1, bytes(32)) for chain in chains}
    gas = dict.fromkeys(chains, GasFunds(10**18, GWEI))
    fetch = service(gas=env.balances.gas_cost(ETHEREUM, FILL_GAS), ppm=100, instant=instant * USD)
    (route.quote,) = await check_routes(
        chains, [(bridge, route.crossing, 0)], ME, heads, gas, fetch
    )
    owed = TokenPosition(route.quote.token_out, "USDC", 6, debt * USD, 10**8)
    position = Position(ME, ETHEREUM, health, (owed,), ())
    settings = GuardSettings(0, target, 30_000 * USD)
    local, bridged = OwnFunds(env.services), OwnBridge(env.services)
    offers = *env.offers(local, position), *env.offers(bridged, position)
    account = PlannedAccount(settings, position, [offer.terms for offer in offers])
    free = {offer.terms.reserve: offer.reserve.value for offer in offers}
    (decision,), rescue = plan([account], free), None
    if away and decision.actions:
        route.quote = replace(route.quote, balance=away * USD)
        rescue = bridged.build(env.draft(offers[1], decision.actions[0].amount), env.reading, ())
    return assess(account, decision, {}, age_s=0, now_s=0, live=True), rescue


@pytest.mark.parametrize("instant", [20_000, 200_000])
@pytest.mark.parametrize(
    ("gwei", "target", "dollars", "repays"),
    [
        (5, 1_500_000, 16_400, True),
        (27, 1_500_000, 16_400, False),
        (60, 1_500_000, 16_400, False),
        (60, AUTO, 13_067, False),
    ],
)
async def test_across_omits_the_calls_and_then_sends_more(gwei, target, dollars, repays, instant):
    situation = {"away": 25_000, "target": target, "instant": instant}
    assert (await guard(CALM_GWEI, 1_400_000, **situation))[0].state == "protected"
    _, rescue = await guard(gwei, 1_090_000, **situation)
    assert round(rescue.amount / USD) == dollars
    assert (rescue.repays_on_arrival, rescue.partial) == (repays, not repays)
    assert rescue.fee <= 2 * USD + (rescue.amount + rescue.fee) * 2 // 1_000


@pytest.mark.parametrize(
    ("situation", "cause"),
    [
        ({"away": 8_000}, "set fee_fixed to 22000000 or more"),
        ({"away": 8_000, "fee_fixed": 22_000_000}, ""),
        ({"here": 900, "debt": 900, "target": 1_500_000}, "more than a liquidation"),
        ({"here": 9_000}, ""),
    ],
)
async def test_the_state_on_a_calm_day_predicts_a_refusal_in_a_crash(situation, cause):
    calm, _ = await guard(CALM_GWEI, 1_400_000, **situation)
    crash, _ = await guard(60, 1_110_000, **situation)
    assert (calm.state, crash.state) == (
        ("degraded", "unprotected") if cause else ("protected", "rescuing")
    )
    assert cause in calm.reason
    assert cause in crash.reason


@pytest.mark.parametrize("source", [FAR, SELL])
def test_a_source_that_a_crash_rules_out_is_reported_only_if_it_is_needed(source):
    costly = replace(source, crash_surcharge=600 * USD)
    for sources, warnings in (([costly], 1), ([costly, HERE], 0)):
        (decision,) = plan([PlannedAccount(AUTOMATIC, loan(1_400_000), sources)], RICH)
        assert len(decision.warnings) == warnings


def test_a_fee_that_prepays_the_delivery_counts_at_the_destinations_crash_fee():
    balances = SourceEnv(chains=(ETHEREUM, BASE)).balances
    balances.funds[ETHEREUM] = ChainFunds(base_fee=GWEI)
    gas = balances.gas.largest(ETHEREUM, CallKind.BRIDGE_DELIVERY)
    crossing = SimpleNamespace(origin=BASE, destination=ETHEREUM)
    quote = SimpleNamespace(crossing=crossing, terms=SimpleNamespace(value=gas * GWEI))
    need = GasNeed(BASE, 5 * 10**15, 0, 0, gas * GWEI, crash_fee_rise(quote, balances))
    advised = _prepaid_delivery([Mock(Ccip, crossings=lambda: [crossing])], BASE, balances.gas)
    assert need.crash_wei == pytest.approx(advised) == gas * crash_fee(ETHEREUM, 0)
    assert (need.is_short, need.is_short_now) == (True, False)
