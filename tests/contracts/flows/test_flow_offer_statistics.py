"""The observed fees and latencies of makers' lanes, derived from real escrow logs and tables."""

import json
from collections.abc import Iterator
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from keeper.chain.index.table import FOLDING, IndexedLog
from keeper.common.abi import word
from keeper.common.errors import RemoteFault
from keeper.common.units import PPM, ChainId, symbol
from keeper.contracts.records.escrow import (
    PAID_TOPIC,
    PREPARED_TOPIC,
    SETTLED_TOPIC,
    STAGE_LOCKED,
    ZERO_ADDRESS,
    Flow,
    FlowLeg,
    FlowTerms,
)
from keeper.flows import offer_history as flow_seen
from keeper.flows.offer_statistics import MAX_FLOWS, OfferFlow, deliveries, flows_by_offer
from keeper.flows.offers import MakerOffer, OfferState, build_lane
from keeper.flows.payments import payments
from keeper.route.congestion import MIN_DELIVERIES, RETAINED_DELIVERIES, ObservedDelivery
from keeper.route.graph import edges_of, output_for
from keeper.settings.network import ChainSpec, NetworkSpec, Token
from keeper.settings.rules import RULE_SET
from keeper.snapshot.decisions import CutBlock
from tests.support.contracts import E8, ETH_USD, NETWORK, USD, ContractEnv, give_credit
from tests.support.flows.logs import LoggedNet, Stamped
from tests.support.flows.net import FIRST, START_BALANCE, rolled_back

USDC = symbol("USDC")
HERE, THERE = ChainId(FIRST), ChainId(FIRST + 1)


@pytest.fixture
def net(deployed: list[ContractEnv]) -> Iterator[LoggedNet]:
    with rolled_back(deployed):
        yield LoggedNet(deployed)


def lane(net: LoggedNet, maker: str = "bob", **more: Any) -> MakerOffer:
    """Return a maker's offer from the first chain to the second."""
    who = net.envs[0].actor(maker)
    return replace(MakerOffer(who, HERE, THERE, USDC, 1_000, 5_000, 9_000), **more)


def deliveries_of(net: LoggedNet, *offers: MakerOffer, spec: NetworkSpec | None = None) -> Any:
    """Return the deliveries of each offer, in their order."""
    rows = flows_by_offer(spec or net.spec, net.records(), net.logs, offers)
    found = deliveries(rows, net.times)
    return [list(found[offer]) for offer in offers]


def pair(net: LoggedNet, sent: int = 100, paid: int = 90, **more: Any) -> Flow:
    """Return a flow in which alice pays bob on one chain, and bob carol on the other."""
    number = more.pop("number", 0)
    legs = (net.leg(0, "alice", "bob", sent, **more), net.leg(1, "bob", "carol", paid, **more))
    return net.flow(*legs, number=number)


def commit(net: LoggedNet, flow: Flow) -> None:
    for index in range(len(flow.legs)):
        net.enter(flow, index)
        net.mine()
    net.settle(flow)


@pytest.mark.slow
def test_latency_counts_the_makers_and_the_committees_time_only(net: LoggedNet) -> None:
    flow = pair(net, deposit=3)
    net.enter(flow, 0, "pledge")
    net.mine(2)
    net.enter(flow, 1, "pledge")  # bob, after 2 s
    net.mine(1, 100)
    net.enter(flow, 0)  # alice lets him wait for 100 s
    net.mine(3)
    net.enter(flow, 1)  # bob, after 3 s
    last = net.envs[1].now
    net.settle_down(4)
    (before,) = {env.now for env in net.envs}
    for decision in net.outstanding():
        net.bring(decision)
    net.day()  # unpaid for a day
    assert deliveries_of(net, lane(net)) == [[]]  # and it has not arrived yet
    net.settle(flow)
    took = 2 + 3 + (before - last) + 1
    assert deliveries_of(net, lane(net)) == [[ObservedDelivery(90_001, took * 1_000)]]


@pytest.mark.slow
def test_only_legs_paid_by_a_commit_count_as_deliveries(net: LoggedNet) -> None:
    flow = pair(net)
    net.enter(flow, 1)  # alice never locks
    net.day()
    net.settle(flow)
    assert net.envs[1].call("Escrow", "outcome", flow.id).value == 2
    assert deliveries_of(net, lane(net)) == [[]]
    commit(net, pair(net, number=2))  # the control: the same legs, paid
    assert len(deliveries_of(net, lane(net))[0]) == 1
    # bob's own leg escapes on its chain, just before the commit would have come
    escaped = pair(net, number=1)
    for index in range(2):
        net.enter(escaped, index)
    net.settle_down(4)
    here, there = sorted(net.outstanding(), key=lambda decision: decision.chain)
    net.envs[1].mine(1_000_000)
    net.send(1, "Escrow", "escape", escaped.id, escaped.legs[1].struct, sender="bob")
    for decision in (here, there):
        net.bring(decision)
    net.settle(escaped)
    assert net.envs[1].call("Escrow", "outcome", escaped.id).value == 1
    assert len(deliveries_of(net, lane(net))[0]) == 1


@pytest.mark.slow
def test_a_makers_legs_in_one_flow_are_one_delivery(net: LoggedNet) -> None:
    flow = net.flow(
        net.leg(0, "alice", "bob", 100),
        net.leg(0, "carol", "bob", 50),
        net.leg(1, "bob", "carol", 90),
        net.leg(1, "bob", "alice", 45),
        net.leg(1, "bob", "bob", 70),  # a self-payment is ignored
    )
    commit(net, flow)
    offers = (lane(net), lane(net, fee_fixed=5), lane(net, "carol"), lane(net, asset=ETH_USD))
    fees = [[delivery.fee_ppm for delivery in rows] for rows in deliveries_of(net, *offers)]
    assert fees == [[93_334], [60_001], [], []]  # 15 of 150; 10 after the fixed fee
    back = lane(net, origin=THERE, destination=HERE)
    assert deliveries_of(net, back) == [[]]
    # If a maker pays more than it receives, the fee is zero and not negative.
    commit(net, pair(net, 50, 60, number=1))
    assert [delivery.fee_ppm for delivery in deliveries_of(net, lane(net))[0]] == [93_334, 0]


@pytest.mark.slow
@given(st.integers(1, 10**15), st.integers(0, PPM - 1), st.integers(0, 10))
def test_the_observed_fee_never_exceeds_the_fee_taken(sent: int, fee_ppm: int, fixed: int) -> None:
    """A lane with the observed fee rate also gives the same output."""
    chains = [
        ChainSpec(chain, (("Escrow", b"\x01" * 20),), (Token(USDC, b"\x02" * 20, 6),))
        for chain in (HERE, THERE)
    ]
    spec = NetworkSpec(NETWORK, 0, 500, HERE, tuple(chains), rule_set=RULE_SET)
    maker = b"\x03" * 20
    offer = MakerOffer(maker, HERE, THERE, USDC, fee_ppm, 1, 1, fee_fixed=fixed)
    built_lane = build_lane(spec, offer, OfferState(10**20, 0, 10**20))
    paid = output_for(edges_of(built_lane)[0], sent)
    assume(paid)
    ends = ((HERE, b"\x04" * 20, maker, sent), (THERE, maker, b"\x04" * 20, paid))
    legs = [
        FlowLeg(chain, b"\x01" * 20, payer, b"\x02" * 20, amount, word(receiver))
        for chain, payer, receiver, amount in ends
    ]
    flow = Flow.of(NETWORK, FlowTerms(1, 0, 0, 9), legs)
    tables, logs = {}, {}
    for leg in flow.legs:
        rows = as_logged(flow, leg)
        tables[leg.chain] = FOLDING.apply(rows)
        logs[leg.chain] = [Stamped(row.address, row.topics, row.data, 7) for row in rows]
    ((observed,),) = flows_by_offer(spec, tables, logs, [offer]).values()
    assert observed.fee_ppm <= fee_ppm
    assert output_for(edges_of(replace(built_lane, fee_ppm=observed.fee_ppm))[0], sent) == paid


@pytest.mark.slow
def test_a_flow_that_reduces_positions_is_not_a_delivery(net: LoggedNet) -> None:
    """Such a flow may wait for governance's rate limit, which could make a maker look slow."""
    give_credit(net.envs[0], "alice", 100_000 * USD)
    net.trade(0, "alice", 10 * E8)
    legs = pair(net).legs
    commit(net, net.flow(*legs, net.leg(0, "alice", "alice", E8, market=ETH_USD)))
    assert net.held(0, "bob") == START_BALANCE + 100
    assert deliveries_of(net, lane(net)) == [[]]
    commit(net, net.flow(*legs))
    assert len(deliveries_of(net, lane(net))[0]) == 1


def test_a_flow_counts_once_all_its_chains_have_the_outcome(net: LoggedNet) -> None:
    legs = (net.leg(0, "alice", "bob", 100), net.leg(1, "bob", "carol", 90))
    flow = net.flow(*legs, net.leg(2, "carol", "dave", 80))
    for index in range(3):
        net.enter(flow, index)
    net.settle_down(4)
    *both, third = sorted(net.outstanding(), key=lambda decision: decision.chain)
    for decision in both:
        net.bring(decision)
    for call in payments(net.spec, net.records(), flow.id):
        net.do(call)
    assert net.held(0, "bob") == START_BALANCE + 100
    assert deliveries_of(net, lane(net)) == [[]]
    net.bring(third)
    assert [delivery.fee_ppm for delivery in deliveries_of(net, lane(net))[0]] == [90_001]


def as_logged(flow: Flow, leg: FlowLeg) -> list[IndexedLog]:
    """Return what an escrow logs of a leg that is locked, committed and paid."""
    terms, place = flow.terms, leg.index.to_bytes(32, "big")

    def data(*values: int | bytes) -> bytes:
        words = [one if isinstance(one, bytes) else one.to_bytes(32, "big") for one in values]
        return b"".join(one.rjust(32, b"\0") for one in words)

    what = (leg.payer, leg.token, leg.amount, leg.deposit, leg.receiver, leg.vault, leg.market)
    when = (terms.epoch, terms.number, terms.arm_by, terms.lock_by, STAGE_LOCKED)
    paid = data(leg.receiver, leg.token, leg.amount)
    return [
        IndexedLog(leg.escrow, (PREPARED_TOPIC, flow.id, place), data(*what, *when)),
        IndexedLog(leg.escrow, (SETTLED_TOPIC, flow.id), data(1, 0)),
        IndexedLog(leg.escrow, (PAID_TOPIC, flow.id, place), paid),
    ]


@pytest.mark.parametrize(("vault", "count"), [(ZERO_ADDRESS, 1), (b"\x0b" * 20, 0)])
def test_a_payment_into_a_vault_is_not_a_payment_to_a_maker(
    net: LoggedNet, vault: bytes, count: int
) -> None:
    incoming = replace(net.leg(0, "alice", "bob", 100), vault=vault)
    flow = net.flow(incoming, net.leg(1, "bob", "carol", 90))
    tables = net.records()
    for leg in flow.legs:
        logs = as_logged(flow, leg)
        tables[leg.chain] = tables[leg.chain].apply(logs)
        net.logs[leg.chain] = [Stamped(log.address, log.topics, log.data, 7) for log in logs]
    assert len(flows_by_offer(net.spec, tables, net.logs, [lane(net)])[lane(net)]) == count


def test_unlisted_tokens_and_other_escrows_are_ignored(net: LoggedNet) -> None:
    commit(net, pair(net))
    nameless = replace(net.spec, chains=tuple(replace(one, tokens=()) for one in net.spec.chains))
    assert deliveries_of(net, lane(net), spec=nameless) == [[]]
    assert len(deliveries_of(net, lane(net))[0]) == 1
    for rows in net.logs.values():  # the same logs, from somewhere else
        rows[:] = [replace(one, address=bytes(20)) for one in rows]
    assert deliveries_of(net, lane(net)) == [[]]


@pytest.mark.slow
def test_flows_between_third_parties_do_not_affect_a_lane(net: LoggedNet) -> None:
    commit(net, pair(net))
    before = deliveries_of(net, lane(net))
    for number in range(1, 4):  # dave deals with himself at any price, and pays bob for nothing
        flow = net.flow(
            net.leg(0, "dave", "alice", 100),
            net.leg(1, "dave", "alice", 1),
            net.leg(0, "dave", "bob", 100),
            number=number,
        )
        commit(net, flow)
    assert deliveries_of(net, lane(net)) == before
    assert deliveries_of(net, lane(net, "dave")) == [[]]


def test_a_faulty_endpoint_can_distort_only_the_times(net: LoggedNet) -> None:
    commit(net, pair(net))
    (fair,) = deliveries_of(net, lane(net))
    honest = {chain: list(rows) for chain, rows in net.logs.items()}
    expensive = pair(net, 1_000, 1)
    forged = [
        replace(log, topics=(log.topics[0], expensive.id, *log.topics[2:]), data=log.data)
        for log in honest[HERE]
    ]
    net.logs[HERE] = [*honest[HERE], *forged]  # a flow that no table knows
    assert deliveries_of(net, lane(net)) == [fair]
    cut = [replace(log, data=log.data[:-32]) for log in honest[HERE]]
    net.logs[HERE] = [*cut, Stamped(honest[HERE][0].address, (), b"", 1)]
    assert deliveries_of(net, lane(net)) == [[]]  # a step is missing
    net.logs[HERE] = honest[HERE]
    lane_flows = flows_by_offer(net.spec, net.records(), net.logs, [lane(net)])
    late = {block: time + 50 * (block[0] == THERE) for block, time in net.times.items()}
    (slow,) = deliveries(lane_flows, late)[lane(net)]
    assert slow.fee_ppm == fair[0].fee_ppm
    assert slow.latency_ms > fair[0].latency_ms
    del late[next(iter(lane_flows[lane(net)][0].blocks))]
    assert deliveries(lane_flows, late)[lane(net)] == ()  # a timestamp is missing


@pytest.mark.slow
def test_only_the_newest_deliveries_count_and_every_lane_keeps_enough(
    net: LoggedNet, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(MIN_DELIVERIES + 1):
        commit(net, pair(net, 10, 10 - number % 2, number=number))
    all_deliveries = deliveries_of(net, lane(net))[0]
    assert [delivery.fee_ppm for delivery in all_deliveries] == [0, 1] * 4 + [
        0
    ]  # one unit of ten is within rounding
    monkeypatch.setattr("keeper.flows.offer_statistics.MAX_FLOWS", 4)
    assert deliveries_of(net, lane(net)) == [all_deliveries[1:]]
    assert MAX_FLOWS >= RETAINED_DELIVERIES
    # With enough deliveries the lane uses the observed figures, but never a fee below the offer.
    now = OfferState(10**6, 0, 10**9, deliveries=tuple(all_deliveries))
    live = build_lane(net.spec, lane(net), now)
    assert (live.fee_ppm, live.p50_ms) == (
        1_000,
        sorted(delivery.latency_ms for delivery in all_deliveries)[4],
    )
    slow = tuple(replace(delivery, fee_ppm=PPM // 10) for delivery in all_deliveries)
    assert build_lane(net.spec, lane(net), replace(now, deliveries=slow)).fee_ppm == PPM // 10


def test_chains_whose_clocks_differ_make_no_negative_time() -> None:
    offer = MakerOffer(bytes([1]) * 20, HERE, THERE, USDC, 0, 1, 1)
    lane_flow = OfferFlow(5, ((THERE, 1),), ((HERE, 1),), (THERE, 2))
    times = {(HERE, 1): 1_000, (THERE, 1): 400, (THERE, 2): 410}
    assert deliveries({offer: (lane_flow,)}, times) == {offer: (ObservedDelivery(5, 1_000),)}


def hexed(raw: bytes) -> str:
    return "0x" + raw.hex()


class Endpoint:
    """Serves a net's logs and block times as JSON-RPC does."""

    net: LoggedNet
    asked: list[Any]
    lie: dict[str, Any]

    def __init__(self, url: str) -> None:
        self.name, self.chain = url, ChainId(int(url))

    async def first_answer(self, action: Any) -> Any:
        return await action(self)

    async def call(self, method: str, params: list[Any]) -> Any:
        assert method == "eth_getLogs"
        (query,) = params
        self.asked.append(query)
        first, last = (int(query[key], 16) for key in ("fromBlock", "toBlock"))
        rows = [
            {
                "address": hexed(log.address),
                "topics": [hexed(topic) for topic in log.topics],
                "data": hexed(log.data),
                "blockNumber": hex(log.block),
            }
            for log in self.net.logs.get(self.chain, ())
            if first <= log.block <= last
            and hexed(log.address) == query["address"]
            and hexed(log.topics[0]) in query["topics"][0]
        ]
        return json.loads(json.dumps([row | self.lie for row in rows]))

    async def batch(self, requests: list[Any]) -> list[Any]:
        assert {method for method, _ in requests} == {"eth_getBlockByNumber"}
        times = [self.net.times.get((self.chain, int(row[0], 16))) for _, row in requests]
        return [None if time is None else {"timestamp": hex(time)} for time in times]


@pytest.mark.slow
async def test_logs_are_read_from_endpoints_up_to_the_cut(
    net: LoggedNet, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(3):
        commit(net, pair(net, number=number))
    monkeypatch.setattr(Endpoint, "net", net, raising=False)
    monkeypatch.setattr(Endpoint, "asked", [], raising=False)
    monkeypatch.setattr(Endpoint, "lie", {}, raising=False)

    async def read(chain: ChainId, work: Any) -> Any:
        return await work(SimpleNamespace(endpoints=Endpoint(str(chain))))

    for name, value in (("BLOCKS_PER_BATCH", 2), ("LOG_SPAN", 40)):
        monkeypatch.setattr(flow_seen, name, value)
    ends = [env.block for env in net.envs]
    cut = [
        CutBlock(spec.id, end, bytes(32), bytes(32), 0)
        for spec, end in zip(net.spec.chains, ends, strict=True)
    ]
    view = SimpleNamespace(header=SimpleNamespace(cut=tuple(cut)))
    state: Any = SimpleNamespace(spec=net.spec, tables=net.records(), view=view)
    session: Any = SimpleNamespace(read=read)
    offers = (lane(net), lane(net, "carol"))
    by_offer = await flow_seen.recent_deliveries(session, state, offers)
    assert [list(by_offer[offer]) for offer in offers] == deliveries_of(net, *offers)
    assert len(by_offer[offers[0]]) == 3
    assert {int(query["toBlock"], 16) for query in Endpoint.asked} >= set(ends)
    monkeypatch.setattr(flow_seen, "LOOKBACK_BLOCKS", 0)  # what is older does not count
    assert (await flow_seen.recent_deliveries(session, state, offers))[offers[0]] == ()
    monkeypatch.setattr(flow_seen, "LOOKBACK_BLOCKS", 50_000)
    for lie in ({"blockNumber": "0xffff"}, {"blockNumber": None}, {"data": "0xz"}, {"topics": 5}):
        monkeypatch.setattr(Endpoint, "lie", lie)
        with pytest.RaisesGroup(RemoteFault, allow_unwrapped=True):
            await flow_seen.recent_deliveries(session, state, offers)


def test_the_test_networks_tables_match_its_logs(net: LoggedNet) -> None:
    """Check the harness: the logs that an endpoint would serve match the keepers' tables."""
    commit(net, pair(net))
    for chain, rows in net.logs.items():
        table = FOLDING.apply(IndexedLog(log.address, log.topics, log.data) for log in rows)
        assert table.root == net.records()[chain].root
