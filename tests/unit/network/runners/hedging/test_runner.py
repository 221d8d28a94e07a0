"""The hedging runner: the policy's view, and when an order is placed again."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest
import trio
from eth_abi import decode, encode
from structlog.testing import capture_logs

from keeper.chain.port import Call, Simulation
from keeper.common.abi import balance_of
from keeper.common.errors import RemoteFault
from keeper.common.pending_work import READ_S
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.contracts import artifact, encode_call, topic
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.pool import BorrowingIndex
from keeper.network.runners.hedging.pending import (
    ASSUMED_LATENCY_MS,
    LATENCY_LIFE_S,
    PendingOrders,
    PositionKey,
)
from keeper.network.runners.hedging.runner import Hedger
from keeper.settings.network import GENERATION_2, ChainSpec, NetworkSpec, Token
from keeper.settings.rules import RULE_SET
from keeper.transactions.request import Mode, Status, TaskOutcome
from policies.api import (
    PERP,
    Account,
    Act,
    Gas,
    Leg,
    MarketView,
    PlanStep,
    Price,
    Skip,
    Wide,
    pack_legs,
)
from policies.data.initial_state import ETH
from policies.hedging import Hedging, HedgingConfig, task_of
from tests.support.blocks import in_background
from tests.support.policies.scripted_policy import ScriptedPolicy, complete_round

NOW, USD, UNIT = 1_700_000_000, 10**6, 10**8
FIRST, SECOND = ChainId(1), ChainId(2)
OWNER, FUNDS_ACCOUNT = b"\x0a" * 20, b"\x0b" * 20
NETWORK = NetworkSpec(
    b"n" * 32, 0, 500, FIRST,
    tuple(
        ChainSpec(chain, (("Perps", bytes([chain]) * 20),), (), ()) for chain in (FIRST, SECOND)
    ),
    b"", generation=GENERATION_2, rule_set=RULE_SET,
)  # fmt: skip
ACCOUNT = NETWORK.account(OWNER)
SELECTORS = {
    encode_call("Perps", name, *args)[:4]: name
    for name, args in {
        "markets": (), "fill_fee": (), "market": (ETH,), "skew": (ETH,),
        "credit": (ACCOUNT,), "exposure": (ACCOUNT,), "waiting": (ACCOUNT,),
        "lost": (ACCOUNT,), "seen_loss": (ACCOUNT,),
    }.items()
}  # fmt: skip


class Venue:
    """A chain with a reference venue that follows its ABI."""

    def __init__(self, chain: ChainId) -> None:
        self.id, self.silent, self.waiting, self.limit = chain, False, 0, 10_000 * USD
        self.until, self.block = NOW + 3_600, 7
        self.cancels, self.balance, self.delay_s = b"", 0, 0
        self.ordered = 0

    async def head(self) -> Any:
        await trio.sleep(self.delay_s)
        if self.silent:
            raise RemoteFault(f"chain {self.id}", Reason.ENDPOINT_DOWN, "gone")
        ref = SimpleNamespace(number=self.block, hash=b"h" * 32)
        return SimpleNamespace(ref=ref, timestamp=NOW)

    def _output(self, data: bytes) -> bytes:
        if data == balance_of(FUNDS_ACCOUNT):
            return encode(["uint256"], [self.balance])
        name, own = SELECTORS[data[:4]], data[4:36] == ACCOUNT
        values: Any = {
            "markets": ([ETH],),
            "fill_fee": (20_000,),
            "skew": (0,),
            "lost": (9_000 * USD,),
            "seen_loss": (4_000 * USD,),
            "market": ((ETH, "0x" + "11" * 20, 60, 8, 50_000, 30_000, 500, 20_000, 0, 10**12, 0),),
            "credit": ((self.limit if own else 0, 1, self.until, 0),),
            "exposure": ((0, 0, 0),),
            "waiting": (self.waiting if own else 0,),
        }[name]
        entry = next(item for item in artifact("Perps").abi if item.get("name") == name)
        if name == "market":
            fields = len(entry["outputs"][0]["components"])
            values = ((*values[0], *[0] * (fields - len(values[0]))),)
        return encode([_type(item) for item in entry["outputs"]], values)

    async def calls(self, reads: list[Call], at: object) -> tuple[Simulation, ...]:
        return tuple(Simulation(True, self._output(read.data)) for read in reads)

    async def history(self, *_: object) -> list[Any]:
        """Return the events of another order of the account, which is cancelled, and of ours."""

        def event(name: str, transaction: bytes, number: int, cause: bytes) -> Any:
            types = ["uint64", "bytes32", "int256", "uint256", "bytes32"]
            data = encode(types, [number, ETH, 0 if cause else self.ordered, 0, cause])
            topics = (topic("Perps", name), ACCOUNT)
            return SimpleNamespace(topics=topics, transaction=transaction, data=data)

        return [
            event("Ordered", b"other", 1, b""),
            event("Ordered", b"ours", 2, b""),
            event("Filled", b"fill", 1, b"perps: stale price"),
            event("Filled", b"fill", 2, self.cancels),
        ]

    async def call(self, to: bytes, data: bytes, at: object) -> bytes:
        return self._output(data)


def _type(output: dict[str, Any]) -> str:
    if output["type"] == "tuple":
        return f"({','.join(_type(component) for component in output['components'])})"
    return str(output["type"])


class InlinePolicy:
    """The built-in policy, without a process of its own."""

    def __init__(self, config: HedgingConfig | None = None) -> None:
        self.views: list[MarketView] = []
        self._policy = Hedging(config or HedgingConfig(band=1_000 * USD, max_cost_ppm=100_000))

    async def run(self) -> None:
        await trio.sleep_forever()

    async def decide(self, view: MarketView) -> Any:
        self.views.append(view)
        return SimpleNamespace(decisions=self._policy.decide(view, b"")[0])


class Executor:
    """Accepts every order, which is pending at the venue at once."""

    mode = Mode.LIVE

    def __init__(self, chains: dict[ChainId, Venue]) -> None:
        self.sent: list[Any] = []
        self._chains = chains
        self._tasks: dict[bytes, Any] = {}

    async def submit(self, intent: Any, *, wait_for_finality: bool) -> Any:
        self.sent.append(intent)
        if intent.data[:4] == ORDER:
            self._chains[intent.chain].waiting = 1
            size, closes = decode(["int256", "bool"], intent.data[68:132])
            self._chains[intent.chain].ordered = -size if closes else size
        outcome = TaskOutcome(intent.key, Status.SUCCEEDED, transaction=b"ours", block=7)
        self._tasks[intent.key] = SimpleNamespace(open=True, outcome=outcome)
        return outcome

    def policy_calls(self, *_: object) -> dict[bytes, bytes]:
        return {}

    async def find_task(self, key: bytes) -> Any:
        return self._tasks.get(key)


ORDER = encode_call("Perps", "order", 0, ETH, 1, False, 0)[:4]


def snapshot(number: int = 1, cut: int = 7) -> Any:
    """A snapshot of an account that is four ether long on the first chain and one short on the
    second. Its second order is placed in block 7, and filled in block 9.
    """
    ledger = LossLedger(borrowing={SECOND: BorrowingIndex(0, 0, rate_ppm=3_650)})
    counts = {topic("Perps", "Ordered"): 2, topic("Perps", "Filled"): 2 if cut >= 9 else 1}
    table = SimpleNamespace(get=lambda _venue, event, _account: counts[event].to_bytes(32))
    return SimpleNamespace(
        number=number,
        cache=SimpleNamespace(sources=SimpleNamespace(tables={FIRST: table, SECOND: table})),
        state=SimpleNamespace(rules={"transfer": ledger.encode()}),
        cut={chain: SimpleNamespace(number=cut, timestamp=NOW) for chain in (FIRST, SECOND)},
    )


def view_of(seen: Any) -> MarketView:
    legs = [
        Leg(chain, bytes([chain]) * 20, ETH, PERP, size * UNIT, 0, 0)
        for chain, size in ((FIRST, 4), (SECOND, -1))
    ]
    return MarketView(
        seen.number,
        NOW * 1000,
        1,
        accounts=(Account(ACCOUNT, 0, 0, 0, 0, 0, pack_legs(legs)),),
        prices=(Price(ETH, 2_000 * 10**8, 8, 0),),
        gas=tuple(Gas(chain, 10**7, 2_000 * 10**8) for chain in (FIRST, SECOND)),
    )


def hedger(
    credit: int = 0, network: NetworkSpec = NETWORK, policy: Any = None
) -> tuple[Hedger, dict[ChainId, Venue], Executor, InlinePolicy]:
    chains = {chain: Venue(chain) for chain in (FIRST, SECOND)}
    executor, policy = Executor(chains), policy or InlinePolicy()
    untyped: Any = Hedger
    runner = untyped(network, OWNER, FUNDS_ACCOUNT, policy, executor, chains, view_of, credit)
    return runner, chains, executor, policy


def orders(executor: Executor) -> list[ChainId]:
    return [intent.chain for intent in executor.sent if intent.data[:4] == ORDER]


async def test_an_order_is_placed_once_until_a_cut_shows_it(autojump_clock: object) -> None:
    runner, chains, executor, policy = hedger()
    async with in_background(runner.run):
        for number in range(5):
            runner.on_final(snapshot(number))
            await trio.sleep(5)
        assert orders(executor) == [SECOND]
        waits = {row.chain: int(row.waiting) for row in policy.views[-1].venues}
        assert waits[SECOND] < 0 == waits[FIRST]
        assert [row.borrowing_ppm for row in policy.views[-1].venues] == [0, 10]
        assert "within its band" in runner.status()["coins"][0]["says"]
        chains[SECOND].waiting, chains[SECOND].block = 0, 9  # filled, and the cut is not there yet
        await trio.sleep(5)
        runner.on_final(snapshot(6, cut=8))
        await trio.sleep(5)
        assert orders(executor) == [SECOND]
        assert runner.status()["trades"][0]["state"] == "filled"
        runner.on_final(snapshot(7, cut=9))  # the cut has the fill, but the position is unchanged
        await trio.sleep(5)
        assert len(orders(executor)) == 2


async def test_no_order_is_placed_on_an_unreadable_chain(autojump_clock: object) -> None:
    runner, chains, executor, policy = hedger()
    chains[SECOND].silent = True
    async with in_background(runner.run):
        runner.on_final(snapshot())
        await trio.sleep(5)
    assert {row.chain for row in policy.views[0].venues} == {FIRST}
    assert orders(executor) == [FIRST]


async def test_nothing_is_done_while_an_order_from_before_a_restart_waits(
    autojump_clock: object,
) -> None:
    runner, chains, executor, policy = hedger()
    chains[FIRST].waiting = 1
    async with in_background(runner.run):
        runner.on_final(snapshot())
        await trio.sleep(5)
        assert (policy.views, executor.sent) == ([], [])
        assert "an order of unknown size is pending on chain 1" in runner.status()["warnings"][0]
        chains[FIRST].waiting = 0
        runner.on_final(snapshot(2))
        await trio.sleep(5)
    assert len(orders(executor)) == 1


async def test_credit_is_renewed_before_it_expires(autojump_clock: object) -> None:
    runner, chains, executor, _ = hedger(credit=20_000 * USD)
    chains[FIRST].limit, chains[SECOND].limit = 20_000 * USD, 20_000 * USD
    chains[SECOND].until = NOW + 60
    async with in_background(runner.run):
        for number in range(3):
            runner.on_final(snapshot(number))
            await trio.sleep(5)
    request = encode_call("Perps", "request_credit", 0, 20_000 * USD)
    renewals = [(x.chain, x.data) for x in executor.sent if x.data[:4] == request[:4]]
    assert renewals == [(SECOND, request)]


def test_the_status_is_empty_before_the_first_view() -> None:
    assert hedger()[0].status() == {"coins": [], "places": [], "trades": [], "warnings": []}


WITH_TOKENS = replace(
    NETWORK,
    chains=tuple(
        replace(chain, tokens=(Token(address=bytes(20), asset=ETH, decimals=8),))
        for chain in NETWORK.chains
    ),
)


async def run_round(runner: Hedger, nursery: trio.Nursery) -> None:
    runner.on_final(snapshot())
    await runner.step(nursery)
    await trio.sleep(5)


@pytest.mark.parametrize("outage", [{"silent": True}, {"delay_s": 60}])
async def test_funds_on_an_unreadable_chain_still_count(autojump_clock, nursery, outage):
    policy = InlinePolicy(HedgingConfig())  # the exposure is within the default band
    runner, chains, executor, _ = hedger(network=WITH_TOKENS, policy=policy)
    chains[SECOND].balance = UNIT // 10
    await run_round(runner, nursery)
    vars(chains[SECOND]).update(outage)
    await run_round(runner, nursery)
    before, after = policy.views
    assert (after.inventory, orders(executor)) == (before.inventory, [])
    assert runner.status()["warnings"][0].startswith("chain 2 cannot be read")


async def test_hedging_pauses_while_the_funds_of_a_chain_were_never_read(autojump_clock, nursery):
    runner, chains, _, policy = hedger(network=WITH_TOKENS)
    chains[SECOND].silent = True
    await run_round(runner, nursery)
    assert policy.views == []
    assert "the funds on chain 2 are unknown" in runner.status()["warnings"][-1]


async def test_an_order_on_an_unreadable_chain_is_not_repeated_elsewhere(autojump_clock, nursery):
    runner, chains, executor, _ = hedger()
    await run_round(runner, nursery)
    chains[SECOND].silent = True
    await run_round(runner, nursery)
    assert orders(executor) == [SECOND]
    assert runner.status()["coins"][0]["says"].startswith("hedging is paused")


async def test_a_cancelled_order_shows_its_cause_and_is_replaced(autojump_clock, nursery):
    runner, chains, executor, _ = hedger()
    await run_round(runner, nursery)
    chains[SECOND].waiting, chains[SECOND].cancels = 0, b"perps: the house is full"
    await trio.sleep(5)
    assert runner.status()["trades"][0]["state"] == "cancelled: perps: the house is full"
    await run_round(runner, nursery)
    assert orders(executor) == [SECOND, FIRST]


async def test_a_failed_hedge_ends_when_the_policy_wants_none(autojump_clock, nursery):
    runner, chains, _, policy = hedger()
    await run_round(runner, nursery)
    chains[SECOND].waiting = 0
    chains[SECOND].cancels = b"perps: the house is full"
    await trio.sleep(5)
    policy.decide = ScriptedPolicy().decide
    await run_round(runner, nursery)
    assert [work.name for work in runner.pending()] == ["hedge"]
    await trio.sleep(READ_S)
    await run_round(runner, nursery)
    assert not list(runner.pending())


@pytest.mark.parametrize(("lacks", "cause"), [("gas", "gas is not known"), ("prices", "no price")])
async def test_a_hedge_without_a_venue_or_a_price_is_pending(autojump_clock, nursery, lacks, cause):
    runner, chains, _, policy = hedger()
    await run_round(runner, nursery)
    chains[SECOND].waiting = 0
    chains[SECOND].cancels = b"perps: the house is full"
    decide = policy.decide
    policy.decide = lambda view: decide(msgspec.structs.replace(view, **{lacks: ()}))
    for _ in range(3):
        await trio.sleep(READ_S)
        await run_round(runner, nursery)
    blocked, failed = runner.pending()
    assert cause in blocked.cause
    assert "full" in failed.cause


async def test_decisions_are_matched_to_assets_by_task_and_not_by_order(autojump_clock, nursery):
    decisions = (Skip(bytes(32), "another asset"), Skip(task_of(ETH), "ether"))
    runner, *_ = hedger(policy=ScriptedPolicy(decisions))
    await run_round(runner, nursery)
    assert [coin["coin"][:3] for coin in runner.status()["coins"]] == ["tas", "ETH"]


@pytest.mark.parametrize(
    ("kind", "size", "account", "error"),
    [
        ("open", -1, b"\x09" * 32, "does not name an account"),
        ("open", -500 * UNIT, ACCOUNT, "more than the credit allows"),
        ("open", UNIT // 200, ACCOUNT, "against a position"),
        ("reduce", 500 * UNIT, ACCOUNT, "cannot close"),
        ("swap", 1, ACCOUNT, "is not a trade"),
    ],
)
async def test_an_invalid_step_of_any_policy_is_refused(kind, size, account, error):
    blobs = (("account", account), ("market", ETH))
    step = PlanStep("x", SECOND, kind, bytes([SECOND]) * 20, (("size", Wide(size)),), blobs)
    act = Act(task_of(ETH), 0, Wide(1), 5_000, "", 0, (step,))
    runner, _, executor, _ = hedger(policy=ScriptedPolicy((act,)))
    with capture_logs() as logged:
        await complete_round(runner, snapshot())
    assert orders(executor) == []
    assert error in logged[-1]["error"]


async def test_a_venue_of_version_5_offers_less_credit_for_less_time(autojump_clock) -> None:
    chains = (NETWORK.chains[0], replace(NETWORK.chains[1], version=5))
    runner, _, _, policy = hedger(network=replace(NETWORK, chains=chains))
    with trio.move_on_after(5):
        runner.on_final(snapshot())
        await runner.run()
    older, newer = policy.views[0].venues
    assert (newer.room, newer.until_ms) == (older.room // 2, older.until_ms - 120_000)


@pytest.mark.parametrize(("version", "sent", "left_s"), [(6, 2, 3_480), (7, 1, 3_600)])
async def test_a_quoting_venue_gets_one_order_at_a_time_until_the_credit_ends(
    autojump_clock, version, sent, left_s
) -> None:
    blobs = (("account", ACCOUNT), ("market", ETH))
    steps = tuple(
        PlanStep(name, FIRST, "reduce", bytes([FIRST]) * 20, (("size", Wide(UNIT)),), blobs)
        for name in "xy"
    )
    act, policy = Act(task_of(ETH), 0, Wide(1), 5_000, "", 0, steps), InlinePolicy()
    policy._policy = Mock(**{"decide.return_value": ((act,), b"")})
    chains = tuple(replace(chain, version=version) for chain in NETWORK.chains)
    runner, _, executor, _ = hedger(network=replace(NETWORK, chains=chains), policy=policy)
    with trio.move_on_after(0.5):
        runner.on_final(snapshot())
        await runner.run()
    assert orders(executor) == [FIRST] * sent
    assert policy.views[0].venues[0].until_ms == (NOW + left_s) * 1000


async def test_a_policy_without_any_venue_is_pending(autojump_clock, nursery, monkeypatch):
    async def no_venues(*_):
        return []

    monkeypatch.setattr("keeper.network.runners.hedging.reader.HedgeReader.read", no_venues)
    runner, *_ = hedger()
    await run_round(runner, nursery)
    (work,) = runner.pending()
    assert "no own account has collateral or credit" in work.cause


async def test_one_slow_fill_does_not_price_a_venue_out_for_good(autojump_clock):
    pending, position = PendingOrders([FIRST]), PositionKey(b"account", FIRST, b"market")
    order = pending.add(position, 1)
    await trio.sleep(6 * 3_600)
    pending.mark_filled(order)
    assert pending.latency_ms(position) > 3 * 3_600_000
    await trio.sleep(LATENCY_LIFE_S)
    assert pending.latency_ms(position) == ASSUMED_LATENCY_MS
