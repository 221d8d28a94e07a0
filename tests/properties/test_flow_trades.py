"""A flow's trade passes the checks of an order, and members leave no due call to its owner."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.chain.index.table import IndexedLog
from keeper.common.abi import word
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.contracts.records import perps
from keeper.contracts.records.escrow import ZERO_ADDRESS, ZERO_WORD, Flow, FlowTerms
from keeper.network.duties.due_calls.markets import market_calls
from keeper.network.duties.due_calls.orders import PriceTimes, fills
from keeper.network.duties.due_calls.payouts import DecidedFlows
from keeper.network.duties.due_calls.sender import SEARCH_S
from keeper.network.duties.venue_head import VenueHead
from keeper.snapshot.settlement.flow import ABORT, COMMIT
from tests.support.campaign.economy import FAST_S, HUB, LARGE, SIXTH_TERMS, Economy, played_once
from tests.support.chains.due_calls import StubChain, run_member
from tests.support.contracts import E8, ETH_USD, NETWORK, USD

POOL, LIMIT = 1_000_000, 1_800_000
"""A pool's dollars, and the position that it backs on each side."""


class Net(Economy):
    """A network with a funded pool. Members pay out flows only in `send_due`."""

    def __init__(self, **options):
        self.noted = DecidedFlows()
        super().__init__(**options)
        self.lend(LARGE, "lender", POOL)
        self.settle()

    def _keep(self):
        self.noted.on_final(self.setting, self.snapshot, {c.spec.id: c.table for c in self.chains})
        super()._keep()

    def send_due(self):
        """Send one block's due calls, and return the functions of those that succeeded."""
        chain, sent = self.chains[LARGE], []
        venue = VenueHead(chain.spec, chain.table, {})
        times = PriceTimes(order_delay_s=0)
        times.update(venue, {ETH_USD: self.now}, 0, self.now)
        for call in (
            *fills(chain.spec, venue, self.id("member"), lambda *_: 0, times),
            *self.noted.calls(chain.spec.id),
            *market_calls(self.setting, self.snapshot, chain.spec, chain.table),
        ):
            view = call.check and call.check.data
            if not view or call.check.passes(
                chain.env.send(call.to, view, chain.env.actor("anyone"))[0]
            ):
                sent += [call.function for _ in range(call.times) if not self.submit(LARGE, call)]
        return sent

    def execute(self):
        """Pay out the settled flows, and fill their orders."""
        self.send_due()
        self.let_pass(5)
        self.send_due()

    def prepare(self, **notionals):
        for who, notional in notionals.items():
            self.put(who, 0.4 * abs(notional))
            self.credit(LARGE, who, notional)
        self.wait(2)

    def opening(self, who, notional):
        return self.lock((who, self.trade_leg(LARGE, who, self.units(notional))))

    def outcome(self, flow):
        return self.chains[LARGE].env.call("Escrow", "outcome", flow).value

    def payment(self, who, dollars, **changes):
        leg = self.trade_leg(LARGE, who, int(dollars * USD))
        receiver = word(self.chains[LARGE].env.actor("receiver"))
        return replace(
            leg, **{"market": ZERO_WORD, "vault": ZERO_ADDRESS, "receiver": receiver} | changes
        )

    def escrow(self, *steps, within_s=300):
        """Make a flow with deposits from (payer, leg, function), and return its logs."""
        terms = FlowTerms(1, 0, self.now + 60, self.now + within_s)
        flow, chain = Flow.of(NETWORK, terms, [leg for _, leg, _ in steps]), self.chains[LARGE]
        logs = []
        for index, (who, leg, function) in enumerate(steps):
            chain.env.call("DevToken", "mint", leg.payer, leg.due + leg.deposit)
            chain.env.call("DevToken", "approve", leg.escrow, 2**200, sender=who)
            logs += chain.env.call("Escrow", function, *flow.entry(index), sender=who).logs
        chain.index(logs)
        return logs


funded = played_once(Net)


def test_an_opening_beyond_the_pools_limit_cannot_be_locked():
    net = funded()
    net.prepare(owner=4_000_000)
    _, refused = net.try_lock(("owner", net.trade_leg(LARGE, "owner", net.units(4_000_000))))
    assert refused == "perps: insufficient pool credit"


def test_an_opening_that_meets_a_pause_aborts():
    net = funded()
    net.prepare(owner=10_000)
    flow = net.opening("owner", 10_000)
    net.must(LARGE, "Breaker", "pause", bytes(32), sender="deployer")
    net.wait(2)
    net.execute()
    assert (net.outcome(flow), net.position(LARGE, "owner")) == (ABORT, 0)
    assert not perps.reserved_credit(net.chains[LARGE].spec, net.chains[LARGE].table)


def test_openings_share_the_pools_limit_and_a_small_one_does_not_wait():
    net, sizes = (
        funded(),
        {"ann": 1_000_000, "bob": 1_000_000, "short": -1_000_000, "small": 50_000},
    )
    net.prepare(**sizes)
    flows = {who: net.opening(who, notional) for who, notional in sizes.items()}
    net.wait()
    assert [net.outcome(flow) for flow in flows.values()] == [0, 0, 0, COMMIT]
    net.wait(2)
    net.execute()
    assert sorted(net.outcome(flows[who]) for who in ("ann", "bob")) == [COMMIT, ABORT]
    assert net.position(LARGE, "short") == net.units(sizes["short"])
    net.wait(3)
    assert net.read(LARGE, "credit", net.pool_id(LARGE))[0] >= LIMIT * USD // 2


@pytest.mark.parametrize("periods", [1, 2])
def test_an_order_that_keepers_do_not_see_yet_cannot_take_the_same_room(periods):
    net = funded()
    net.prepare(owner=1_700_000, other=1_700_000)
    net.opening("owner", 1_700_000)
    net.wait(periods)
    net.order(LARGE, "other", net.units(1_700_000))
    net.wait(3)
    net.execute()
    assert net.position(LARGE, "owner") + net.position(LARGE, "other") == net.units(1_700_000)


def test_the_margin_of_a_locked_opening_cannot_be_withdrawn():
    net = funded()
    net.prepare(owner=200_000)
    net.open(LARGE, "owner", 100_000)
    net.let_pass(5)
    net.opening("owner", 99_000)
    net.must(LARGE, "Perps", "lower_credit", 0, 5_100 * USD, sender="owner")
    net.ask(HUB, "owner", 35_000 * USD)
    net.wait(2)
    assert not net.cash("owner")


def test_flows_that_close_one_position_count_once_against_the_limit():
    def govern(parameters):
        return replace(
            parameters, liquidation=replace(parameters.liquidation, window_value=200_000 * USD)
        )

    net = funded(govern=govern)
    net.enter((LARGE, "owner", 100_000), (LARGE, "other", 100_000))
    people = ["owner"] * 4 + ["other"]
    flows = [net.lock((who, net.trade_leg(LARGE, who, 50 * E8, opens=False))) for who in people]
    net.wait()
    assert sum(net.outcome(flow) == COMMIT for flow in flows) == 5


@pytest.mark.parametrize(
    ("event", "refund"), [("pause", 100), ("liquidation", 100), ("own close", 0)]
)
def test_a_payer_that_the_venue_keeps_from_locking_keeps_its_deposit(event, refund):
    net = funded(final_s=FAST_S)
    net.enter((LARGE, "owner", 100_000))
    trade = replace(
        net.trade_leg(LARGE, "owner", 50 * E8, opens=event == "pause"), deposit=100 * USD
    )
    net.escrow(
        ("owner", trade, "pledge"), ("buyer", net.payment("buyer", 50), "prepare"), within_s=3_000
    )
    if event == "pause":
        net.must(LARGE, "Breaker", "pause", bytes(32), sender="deployer")
    elif event == "liquidation":
        net.move_to(1_860)
    else:
        net.close(LARGE, "owner")
    net.wait()
    net.let_pass(3_000)
    net.wait()
    net.send_due()
    assert (net.cash("owner"), net.cash("buyer")) == (refund, 150 - refund)


def test_members_pay_out_only_what_is_worth_the_gas_and_call_no_foreign_contract():
    net = funded()
    legs = [
        net.payment("payer", 500, deposit=20 * USD),
        net.payment("payer", 0.001),
        net.payment("payer", 500, vault=b"\7" * 20),
    ]
    net.escrow(*(("payer", leg, "prepare") for leg in legs))
    net.wait(3)  # the tables have dropped the legs by now
    assert len(net.noted.calls(legs[0].chain)) == 1
    net.send_due()
    assert (net.cash("receiver"), net.cash("payer")) == (500, 20)
    net.wait(4)
    assert not net.noted.calls(legs[0].chain)


async def test_a_new_member_finds_an_opening_that_was_committed_long_ago(autojump_clock):
    net = funded()
    net.prepare(owner=100_000)
    logs = net.escrow(("owner", net.trade_leg(LARGE, "owner", 50 * E8), "prepare"))
    net.wait(3)

    pruned_to, opened_at, final = 900_000, 975_000, 1_000_000

    class Pruned(StubChain):
        newest = replace(
            StubChain().newest, number=final, table=net.chains[LARGE].table.prune(2**62)
        )

        async def by_number(self, numbers):
            return [SimpleNamespace(ref=replace(self.ref, number=number)) for number in numbers]

        async def span(self, addresses, first, last, topics):
            if first < pruned_to:
                raise RemoteFault("endpoint", Reason.RPC_ERROR, "pruned")
            _, found = await super().span(addresses, 0, last, topics)
            return last.number, found * (first <= opened_at <= last.number)

    setting = replace(net.setting, network=replace(net.network, chains=(net.chains[LARGE].spec,)))
    chain = Pruned([IndexedLog(*log) for log in logs], mines=False)
    (request,) = await run_member(setting, chain, SEARCH_S + 30)
    assert not net.submit(LARGE, request)
    net.execute()
    assert net.position(LARGE, "owner") == 50 * E8


def test_in_version_6_an_order_behind_seven_others_is_filled_before_its_credit_expires():
    net = funded(terms=SIXTH_TERMS)
    net.prepare(owner=POOL)
    net.let_pass(net.read(LARGE, "credit", net.id("owner"))[2] - net.now - 129)
    for _ in range(7):
        net.must(LARGE, "Perps", "order", 0, ETH_USD, 1, False, 1, sender="owner")
    net.open(LARGE, "owner", POOL)
    net.let_pass(4, fill=False)
    assert net.send_due() == ["fill"] * 8
    assert net.position(LARGE, "owner") == net.units(POOL)


def test_members_record_the_funding_of_a_market_without_trades():
    def without_borrowing_fee(parameters):
        free = replace(parameters.clearing, borrowing_kink_rate_ppm=0, borrowing_max_rate_ppm=0)
        return replace(parameters, clearing=free)

    net = funded(final_s=FAST_S, govern=without_borrowing_fee)
    net.enter((LARGE, "owner", POOL))
    net.wait()
    equity = net.margin("owner").equity
    assert net.send_due() == []
    net.let_pass(10 * 86_400)
    assert (net.send_due(), net.send_due()) == (["settle"], [])
    net.wait()
    assert equity - net.margin("owner").equity == pytest.approx(50 * USD, rel=0.01)
