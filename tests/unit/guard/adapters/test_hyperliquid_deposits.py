"""Deposits into Hyperliquid over CCTP: their fee, their calls, and the proof of their arrival."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from keeper.bridges.cctp.fees import BURN_LIMIT
from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Simulation
from keeper.common.abi import calldata, decode_output, word
from keeper.common.units import USD, symbol
from keeper.guard.adapters.hyperliquid import HyperliquidVenue
from keeper.guard.adapters.hyperliquid_deposits import (
    FORWARDER,
    DepositOrigin,
    HookDeposits,
    built_in_origins,
    hook_data,
)
from keeper.guard.adapters.hyperliquid_outcomes import HyperliquidOutcomes
from keeper.guard.margin.venue import ActionResponse, with_action
from keeper.guard.orders.calls import contract_address
from keeper.guard.orders.funding.service import OrderFunding
from keeper.guard.orders.funding.watched import OrderRehearsal
from keeper.guard.orders.model import (
    BridgeKind,
    BridgeOrder,
    Funds,
    OrderLimits,
    SignedProtectOrder,
    Source,
    Terms,
)
from keeper.guard.port import Phase, RescueProgress
from keeper.guard.rescue import GuardedAccount, GuardSettings, Rescue, RescueMethod
from keeper.venues.loans.balances import Balances, ChainFunds
from tests.support.exchanges.hyperliquid import now
from tests.support.guard.pairs import SHORT, PairEnv
from tests.support.manual_clock import ManualClock
from tests.support.protocols.stub_lenders import ALICE, GWEI, KEEPER, ROUTER, USDC_TOKEN, WAD

BASE, USER = 8453, "0x" + ALICE.hex()
ACCOUNT = GuardedAccount(ALICE, "hyperliquid", GuardSettings(0, 0, 10**12))
DRAFT = Rescue(
    b"id", b"key", RescueMethod.TRANSFER, 1_000 * USD, 0, "", 0, 40, source="deposit 8453"
)
FUNDS = ChainFunds(base_fee=GWEI, native=WAD, tokens={USDC_TOKEN: 5_000 * USD}, error="")


class DepositEnv:
    """The guard has 5,000 USDC on Base. Circle asks 1 basis point, and $0.30 for forwarding."""

    def __init__(self):
        self.now, self.urls, self.allowance, self.allowance_reads = 0, [], 10**7, 0
        self.fast = {"finalityThreshold": 1000, "minimumFee": 1, "forwardFee": {"high": 300_000}}
        self.balances = Balances({BASE: None}, KEEPER, ManualClock())
        tasks = SimpleNamespace(deadline=lambda chain: 77)
        tracker = SimpleNamespace(tasks=tasks, reserve=lambda rescue: None)
        self.evm = SimpleNamespace(
            chains={BASE: None}, balances=self.balances, tracker=tracker, order_funding=lambda: None
        )
        origin = DepositOrigin(6, "0x" + ROUTER.hex(), "0x" + USDC_TOKEN.hex())
        origins = {BASE: origin, 1: origin}  # chain 1 has no endpoint
        self.deposits = HookDeposits(origins, "circle/", self.evm, self._fetch)
        self.balances.funds[BASE] = FUNDS

    async def _fetch(self, method, url):
        if url == "circle/v2/fastBurn/USDC/allowance":
            self.allowance_reads += 1
            if self.allowance is None:
                await trio.sleep_forever()
            return SimpleNamespace(body={"allowance": self.allowance}, error="")
        self.urls.append(url)
        if self.fast is None:
            await trio.sleep_forever()
        slow = {"finalityThreshold": 2000, "minimumFee": 0, "forwardFee": {"high": 0}}
        return SimpleNamespace(body=[slow, self.fast], error="")

    async def source(self, urgent=False, **funds):
        self.balances.funds[BASE] = replace(FUNDS, **funds)
        await self.deposits.refresh(urgent=urgent)
        (source,) = self.deposits.sources(ACCOUNT, direct=True)
        return source


async def test_a_deposit_costs_circles_fee_with_a_margin_plus_forwarding_and_gas():
    stage = DepositEnv()
    source = await stage.source()
    gas = stage.balances.gas_cost(
        BASE, stage.balances.gas.with_approval(BASE, CallKind.BRIDGE_SEND)
    )
    assert (source.cost_ppm, source.fixed_cost, source.unusable) == (120, 300_000 + gas, "")
    assert (source.id, source.minimum, source.repays_on_arrival) == (DRAFT.source, 10 * USD, True)
    assert stage.deposits.reserves()[source.reserve].value == 5_000 * USD
    assert stage.urls == ["circle/v2/burn/USDC/fees/6/19?forward=true&hyperCoreDeposit=true"]


@pytest.mark.parametrize(("chain", "count"), [(BASE, 1), (1, 0)])
async def test_an_account_is_funded_only_from_the_chains_that_it_allows(chain, count):
    account = GuardedAccount(ALICE, "hyperliquid", ACCOUNT.settings, ((chain, symbol("USDC")),))
    assert len(DepositEnv().deposits.sources(account, direct=True)) == count


@pytest.mark.parametrize(
    ("fee", "funds", "reason"),
    [
        ({"minimumFee": 16.666, "forwardFee": {"high": 5 * USD}}, {}, ""),
        ({"minimumFee": 16.67}, {}, "above 0.2 % plus $5"),
        ({"minimumFee": -1}, {}, "above 0.2 % plus $5"),
        ({"forwardFee": {"high": 5 * USD + 1}}, {}, "above 0.2 % plus $5"),
        ({"forwardFee": None}, {}, "no fast transfer with forwarding"),
        ({}, {"native": 10**9}, "lacks gas on base (8453)"),
        ({}, {"native": 0, "base_fee": 0}, "lacks gas on base (8453)"),
        ({}, {"tokens": {}}, "has no USDC on base (8453)"),
        ({}, {"error": "timeout"}, "base (8453) cannot be read: timeout"),
    ],
)
async def test_an_unusable_route_names_its_cause(fee, funds, reason):
    stage = DepositEnv()
    stage.fast |= fee
    unusable = (await stage.source(**funds)).unusable
    assert unusable.endswith(reason)
    assert bool(unusable) == bool(reason)


async def test_the_fee_is_read_every_30_seconds_and_sooner_after_a_failure(autojump_clock):
    stage = DepositEnv()
    await stage.source()
    stage.fast = None
    # Each request fails after 10 s, and the next follows after 2 s, and then after 4 s.
    for at, requests in ((29, 1), (30, 2), (41, 2), (42, 3), (55, 3), (56, 4)):
        await trio.sleep_until(at)
        source = await stage.source()
        assert len(stage.urls) == requests
        assert (source.unusable, source.cost_ppm) == ("", 120)
    await trio.sleep_until(600)
    unusable = (await stage.source()).unusable
    assert unusable == "Circle's fee is unknown: the service does not answer"
    with pytest.raises(ValueError, match="does not answer"):
        stage.deposits.prepare(DRAFT, ALICE, USD)


@pytest.mark.parametrize(
    ("allowance", "seconds", "capacity", "cause"),
    [
        (5_000, 40, 5_000 * USD, ""),
        (4_999, 1_160, BURN_LIMIT // 2, ""),  # the balance may be slow, but this deposit fits
        (999, 1_160, BURN_LIMIT // 2, "only 999 USDC of the fast transfer allowance is left"),
        ("many", 1_160, BURN_LIMIT // 2, "allowance is unknown (no number)"),
        (None, 1_160, BURN_LIMIT // 2, "allowance is unknown (the service does not answer)"),
    ],
)
async def test_a_deposit_is_fast_only_within_circles_allowance(
    autojump_clock, allowance, seconds, capacity, cause
):
    stage = DepositEnv()
    stage.allowance = allowance
    source = await stage.source()
    assert (source.seconds, source.capacity, source.unusable) == (seconds, capacity, "")
    why = stage.deposits.prepare(DRAFT, ALICE, USD).why
    assert cause in why
    assert bool(why) == bool(cause)


async def test_the_allowance_is_read_more_often_in_danger_and_outlasts_a_failure(autojump_clock):
    stage = DepositEnv()
    await stage.source(tokens={})
    assert stage.allowance_reads == 0
    for at, stage.allowance, urgent, reads, seconds in (
        (0, 10**7, False, 1, 40),
        (29, 0, False, 1, 40),
        (30, 0, False, 2, 1_160),
        (44, 10**7, True, 2, 1_160),
        (45, 10**7, True, 3, 40),
        (75, None, False, 4, 40),
        (90, None, False, 5, 40),
        (121, None, False, 6, 1_160),
        (139, 10**7, False, 7, 40),
    ):
        await trio.sleep_until(at)
        source = await stage.source(urgent)
        assert (stage.allowance_reads, source.seconds) == (reads, seconds)


@pytest.mark.parametrize(("held", "sent", "fee"), [(5_000, 1_000, 420_000), (500, 500, 360_000)])
async def test_a_burn_pays_the_forwarder_with_the_recipient_in_its_hook(held, sent, fee):
    stage = DepositEnv()
    await stage.source(tokens={USDC_TOKEN: held * USD})
    rescue = stage.deposits.prepare(DRAFT, ALICE, 3_000 * USD)
    assert (rescue.amount, rescue.fee, rescue.token) == (sent * USD - fee, fee, USDC_TOKEN)
    assert (rescue.deadline, rescue.fee_cap) == (77, WAD)
    approval, burn = rescue.sends
    assert (approval.to, burn.to) == (USDC_TOKEN, ROUTER)
    assert approval.data == calldata("approve(address,uint256)", ROUTER, sent * USD)
    types = ("uint256", "uint32", "bytes32", "address", "bytes32", "uint256", "uint32", "bytes")
    *fields, hook = decode_output(types, burn.data[4:])
    forwarder = word(FORWARDER)
    assert fields == [sent * USD, 19, forwarder, "0x" + USDC_TOKEN.hex(), forwarder, fee, 1000]
    assert hook == b"cctp-forward" + bytes(19) + b"\x18" + ALICE + bytes(4)


async def test_a_balance_that_leaves_less_than_a_dollar_after_the_fee_is_not_sent():
    stage = DepositEnv()
    await stage.source(tokens={USDC_TOKEN: 1_300_157})
    assert stage.deposits.prepare(DRAFT, ALICE, USD).amount == USD
    await stage.source(tokens={USDC_TOKEN: 1_300_156})
    with pytest.raises(ValueError, match="does not cover Circle's fee"):
        stage.deposits.prepare(DRAFT, ALICE, USD)


def test_base_is_a_built_in_origin():
    assert built_in_origins()[BASE].domain == 6


def outcomes_of(answer, now=50, venue_ms=0, clock=None):
    async def info(kind, **_):
        return answer

    client = SimpleNamespace(info=info, has_headroom=lambda kind: True)
    return HyperliquidOutcomes(client, SimpleNamespace(time_ms=venue_ms), clock or (lambda: now))


def ledger(**delta):
    return [{"hash": "0xaa", "delta": delta}]


SENT = with_action(DRAFT, {"user": USER, "since_ms": 0, "standard": True}, fee=2 * USD)
BURNED = RescueProgress(SENT, Phase.DONE, True, "0xbb")
TRANSFER = {"type": "send", "destination": USER.upper(), "token": "USDC", "amount": "1000"}


@pytest.mark.parametrize(
    ("delta", "phase"),
    [
        ({"type": "deposit", "usdc": "999"}, Phase.DONE),
        ({"type": "deposit", "usdc": "1002"}, Phase.DONE),
        ({"type": "deposit", "usdc": "998.999999"}, Phase.IN_TRANSIT),
        ({"type": "deposit", "usdc": "1002.000001"}, Phase.IN_TRANSIT),
        (TRANSFER, Phase.DONE),
        (TRANSFER | {"token": "HYPE"}, Phase.IN_TRANSIT),
        (TRANSFER | {"destination": "0x" + KEEPER.hex()}, Phase.IN_TRANSIT),
        (TRANSFER | {"type": "withdraw"}, Phase.IN_TRANSIT),
        (TRANSFER | {"type": "spotTransfer"}, Phase.FAILED),
        (TRANSFER | {"destinationDex": "spot"}, Phase.FAILED),
    ],
)
async def test_a_deposit_has_arrived_when_the_ledger_shows_its_amount_as_margin(delta, phase):
    progress = await outcomes_of(ledger(**delta)).deposit_progress(BURNED)
    assert (progress.phase, progress.debited) == (phase, True)
    expected = {
        Phase.DONE: SENT.changed(delivered=True, arrived_s=50),
        Phase.IN_TRANSIT: SENT.changed(departure=b"\xbb"),
        Phase.FAILED: SENT.changed(missing=True),
    }
    assert progress.rescue == expected[phase]


async def test_a_deposit_is_found_after_the_clock_was_set_back():
    entries, clock = [], ManualClock(start_s=50)
    outcomes = outcomes_of(entries, clock=clock.unix)
    assert (await outcomes.deposit_progress(BURNED)).phase is Phase.IN_TRANSIT
    entries += ledger(**TRANSFER)
    clock.start_s -= 3_600
    assert (await outcomes.deposit_progress(BURNED)).phase is Phase.DONE


@pytest.mark.slow
async def test_a_jump_of_the_clock_does_not_make_the_planner_give_up_a_deposit(autojump_clock):
    env = PairEnv()
    env.exchange.deposit(SHORT, 10_000)
    env.exchange.open(SHORT, "ETH", -50)
    key = env.guard(SHORT).key
    draft = DRAFT.changed(account=key, began_s=int(now()))
    env.store.save([draft], [])
    venue = HyperliquidVenue(env.context(), env.wire.client())
    await venue.agent(b"")
    venue.execute = AsyncMock()
    venue.look_up = AsyncMock(return_value=RescueProgress(draft, Phase.IN_TRANSIT, True))
    async with env.running(venue=venue) as guard:
        await trio.sleep(5)
        env.guard_clock.start_s += 3_600
        for seconds, incoming in ((30, draft.amount), (100, 0)):
            await trio.sleep(seconds)
            assert guard.status_of(key).planned.usage.incoming == incoming
    env.store.database.close()


async def test_one_ledger_entry_proves_only_one_of_two_equal_deposits():
    outcomes, twin = outcomes_of(ledger(**TRANSFER)), replace(BURNED, rescue=SENT.changed(id=b"2"))
    phases = [(await outcomes.deposit_progress(burn)).phase for burn in (BURNED, twin, BURNED)]
    assert phases == [Phase.DONE, Phase.IN_TRANSIT, Phase.DONE]


@pytest.mark.parametrize("phase", [Phase.SENDING, Phase.FAILED, Phase.REVERTED])
async def test_a_deposit_is_not_done_before_its_burn_was_debited(phase):
    burn = RescueProgress(SENT, phase)
    assert await outcomes_of(ledger(**TRANSFER)).deposit_progress(burn) == burn


def requested(**action):
    request = {"action": action, "nonce": 7, "expiresAfter": 8_000}
    return with_action(DRAFT, {"user": USER, "since_ms": 0, "price": "2000", "request": request})


@pytest.mark.parametrize(
    ("status", "left", "venue_ms", "phase", "dollars"),
    [
        ("canceled", "0.3", 0, Phase.DONE, 400),
        ("canceled", "0.5", 0, Phase.FAILED, 1_000),
        ("iocCancelRejected", "0", 0, Phase.FAILED, 1_000),
        ("open", "0.3", 13_000, Phase.SENDING, 1_000),
        ("open", "0.3", 13_001, Phase.FAILED, 1_000),
    ],
)
async def test_an_order_counts_with_its_filled_amount(status, left, venue_ms, phase, dollars):
    order = {"status": status, "order": {"oid": 1, "origSz": "0.5", "sz": left}}
    outcomes = outcomes_of({"status": "order", "order": order}, venue_ms=venue_ms)
    progress = await outcomes.request_progress(
        requested(type="order", orders=[{"c": 1, "s": 0.5}]), None
    )
    assert (progress.phase, progress.rescue.amount) == (phase, dollars * USD)


@pytest.mark.parametrize(
    ("kind", "nonce", "answered_at", "phase"),
    [
        ("sendAsset", 7, 50, Phase.DONE),
        ("withdraw3", 7, 50, Phase.IN_TRANSIT),
        ("sendAsset", 6, 39, Phase.SENDING),
        ("sendAsset", 8, 38, Phase.FAILED),
    ],
)
async def test_an_accepted_transfer_that_the_ledger_lacks_stays_counted_as_missing(
    kind, nonce, answered_at, phase
):
    outcomes = outcomes_of(ledger(nonce=nonce))
    progress = await outcomes.request_progress(
        requested(type=kind), ActionResponse("", True, answered_at)
    )
    assert (progress.phase, progress.rescue.missing) == (phase, phase is Phase.FAILED)
    assert progress.debited is outcomes.take_settled() is (phase is not Phase.SENDING)
    assert not outcomes.take_settled()


async def test_the_largest_deposit_with_its_fee_fits_into_one_burn():
    source = await DepositEnv().source()
    assert 0 < source.capacity + source.cost(source.capacity) <= BURN_LIMIT


@pytest.mark.parametrize(("now", "arrived_s"), [(1_179, 1_179), (1_180, 0)])
async def test_the_arrival_time_is_recorded_only_while_the_ledger_is_read_often(now, arrived_s):
    burn = replace(BURNED, rescue=SENT.changed(began_s=1_000))
    progress = await outcomes_of(ledger(**TRANSFER), now).deposit_progress(burn)
    assert (progress.phase, progress.rescue.arrived_s) == (Phase.DONE, arrived_s)


async def test_the_time_of_a_deposit_whose_burn_was_delayed_is_not_recorded():
    outcomes = outcomes_of(ledger(**TRANSFER))
    await outcomes.deposit_progress(RescueProgress(SENT, Phase.SENDING, blocked=True))
    progress = await outcomes.deposit_progress(BURNED)
    assert (progress.phase, progress.rescue.arrived_s) == (Phase.DONE, 0)


def words(*numbers):
    return b"".join(number.to_bytes(32, "big") for number in numbers)


class OrderEnv(DepositEnv):
    """The guard has no USDC, and the owner has 5,000 on Base under a bridge order."""

    def __init__(self, recipient=ALICE, minimum=USD):
        super().__init__()
        limits = OrderLimits(10**10, 10**10, fee_fixed=USD, fee_ppm=200)
        terms = Terms(BASE, ALICE, (KEEPER,), Funds(Source.TOKEN, USDC_TOKEN), limits, 2**40)
        order = BridgeOrder(
            terms, BridgeKind.CCTP, ROUTER, 999, minimum, 19, forwarder=FORWARDER,
            hook=hook_data(recipient),
        )  # fmt: skip
        funding = OrderFunding(self.balances, ())
        funding.replace_orders({ACCOUNT.key: [SignedProtectOrder(order, bytes(65))]})
        (self.watched,) = funding.bridge_orders(ACCOUNT)
        self.evm.order_funding = lambda: funding

    async def ordered(self, transfers=0, age_s=0, now_s=1_000):
        last = words(transfers, now_s - age_s, 900 * USD) + self.watched.digest
        standing, funds = words(0, 1, 0, 0), words(5_000 * USD)
        outputs = standing, b"USDC", last, funds, funds
        views = dict(zip(self.watched.calls, (Simulation(True, o) for o in outputs), strict=True))
        self.balances.funds[BASE] = replace(FUNDS, tokens={}, timestamp=now_s, views=views)
        await self.deposits.refresh(urgent=False)
        return self.deposits.sources(ACCOUNT, direct=True)[-1]


async def test_the_gas_of_an_ordered_deposit_is_that_of_its_simulation():
    stage = OrderEnv()
    await stage.ordered()
    stage.watched.rehearsal = OrderRehearsal(gas=1_000_000)
    assert [need.units for need in stage.deposits.gas_needs(ACCOUNT)] == [1_250_000]


async def test_a_bridge_order_deposits_the_owners_funds_once_among_keepers():
    stage = OrderEnv()
    source = await stage.ordered()
    assert source.unusable == ""
    assert source.warning.endswith("was not simulated yet")
    assert stage.deposits.reserves()[source.reserve].value == 5_000 * USD
    draft = DRAFT.changed(account=ACCOUNT.key, source=source.id, order=source.order)
    rescue = stage.deposits.prepare(draft, ALICE, USD)
    assert [call.to for call in rescue.sends] == [contract_address()]
    assert (rescue.amount, rescue.reserve, rescue.number) == (999_580_000, source.reserve, 1)
    assert [amount for _, amount in source.shared_limits] == [10**10, 5_000 * USD]
    await stage.ordered(transfers=1)
    orders = stage.deposits.orders()
    assert not orders.unrecorded([RescueProgress(rescue, Phase.SENDING)])
    lost = orders.followed(RescueProgress(rescue, Phase.REVERTED))
    assert lost.superseded
    (foreign,) = orders.unrecorded([lost])
    assert (await stage.deposits.burn_progress(foreign.rescue)).phase is Phase.IN_TRANSIT
    await stage.ordered(transfers=0)
    assert "a reorg" in (await stage.deposits.burn_progress(foreign.rescue)).detail


async def endangered_venue(env, stage, size):
    env.exchange.deposit(USER, 200 * size)
    env.exchange.open(USER, "ETH", size)
    env.set_mark("ETH", 1_920)
    env.guard(USER)
    venue = HyperliquidVenue(env.context(), env.wire.client())
    await venue.agent(b"")
    venue._deposits, stage.deposits.execute = stage.deposits, AsyncMock()
    return venue


async def test_another_keepers_deposit_is_awaited_until_the_ledger_shows_it(autojump_clock):
    env, stage, entries = PairEnv(), OrderEnv(), []
    venue = await endangered_venue(env, stage, 50)
    venue._outcomes = outcomes_of(entries)
    await stage.ordered(transfers=1, age_s=100, now_s=int(now()))
    async with env.running(venue=venue) as guard:
        for seconds, state in ((5, "rescuing"), (30, "overdue")):
            await trio.sleep(seconds)
            assert guard.status_of(ACCOUNT.key).protection.state.value == state
        env.exchange.deposit(USER, 50_000)  # the account then needs no further deposit
        entries += ledger(type="deposit", usdc="899.6")
        await trio.sleep(10)
        (rescue,) = guard.journal.rescues.values()
        assert (rescue.foreign, rescue.state.value) == (True, "done")
        assert not stage.deposits.orders().unrecorded([])
    stage.deposits.execute.assert_not_called()
    env.store.database.close()


async def test_a_small_need_is_rounded_up_to_the_orders_minimum(autojump_clock):
    env, stage = PairEnv(), OrderEnv(minimum=280 * USD)
    venue = await endangered_venue(env, stage, 1)
    await stage.ordered()
    stage.balances.funds[BASE] = replace(stage.balances.funds[BASE], base_fee=GWEI // 100)
    async with env.running(venue=venue) as guard:
        await trio.sleep(1)
        (rescue,) = guard.journal.rescues.values()
        assert rescue.amount + rescue.fee - rescue.earned == 350 * USD
        assert [need.chain for need in guard.status_of(ACCOUNT.key).gas] == [BASE]
    env.store.database.close()


@pytest.mark.parametrize(("held", "short"), [(10, [True]), (9, [])])
async def test_an_origin_with_funds_needs_gas_for_a_crash(held, short):
    stage = DepositEnv()
    source = await stage.source(base_fee=10**7, native=2 * 10**13, tokens={USDC_TOKEN: held * USD})
    assert (source.unusable, source.crash_surcharge > 0) == ("", True)
    assert [need.is_short for need in stage.deposits.gas_needs(ACCOUNT)] == short


async def test_a_slow_fee_service_does_not_delay_a_reading(autojump_clock, nursery):
    stage = DepositEnv()
    nursery.start_soon(stage.deposits.renewals.run)
    await stage.source()
    stage.fast, stage.allowance = None, None
    await trio.sleep_until(120)
    assert ((await stage.source()).unusable, trio.current_time()) == ("", 120.5)


async def test_a_bridge_order_for_more_than_the_allowance_has_the_standard_time():
    stage = OrderEnv()
    stage.allowance = 4_999
    source = await stage.ordered()
    assert (source.seconds, source.unusable) == (1_160, "")


@pytest.mark.parametrize(("allowance", "seconds"), [(899, 1_160), (900, 40)])
async def test_another_keepers_deposit_has_the_time_of_its_own_amount(allowance, seconds):
    stage = OrderEnv()
    stage.allowance = allowance
    await stage.ordered(transfers=1)
    assert [one.rescue.seconds for one in stage.deposits.orders().unrecorded([])] == [seconds]


async def test_a_bridge_order_for_another_account_is_not_used():
    assert "does not deposit into this account" in (await OrderEnv(KEEPER).ordered()).unusable
