"""Rebalancing a node's own funds over an in-memory warp route: one transfer, despite any failure.

    low balance ─▶ policy ─▶ permit ─▶ shipment ─▶ executor ─▶ a relayer delivers ─▶ ARRIVED

The chain interface, adapter, executor and store are the node's own. The contracts are Python
models.
"""

import json
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
import trio
import trio.lowlevel
from msgspec import structs
from typer.testing import CliRunner

from keeper.bridges.port import Crossing, Stage
from keeper.bridges.shipment_store import ShipmentStore
from keeper.bridges.shipments import AFTER_FAILURES, Shipment, ShipmentState
from keeper.bridges.statistics import LaneTraffic
from keeper.chain.finality import DepthFinality
from keeper.chain.port import Chain, Level
from keeper.chain.simulated import Reverted
from keeper.cli.bridge.app import app
from keeper.common.abi import calldata
from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.devnet.chains import mnemonic_key
from keeper.network.runners.routing.runner import RoutingRunner
from keeper.settings import template
from keeper.settings.sections import RoutingLimits
from keeper.transactions.executor import Executor
from keeper.transactions.fees import FeeSchedule
from keeper.transactions.ledger import Change, TransactionLedger
from keeper.transactions.request import Mode, SenderRole
from keeper.transactions.request import TaskState as Task
from keeper.transactions.reservations import Reservation, TokenUse
from keeper.transactions.signing.signer import Signer
from policies import api
from policies.routing import Routing, RoutingConfig
from policies.sandbox.host import Outcome
from tests.support.bridges.warp_chains import AWAY, ENDS, HOME, USDC, WarpEnv

SECRET = mnemonic_key(0)
ME = Signer(SECRET).address
USD = 10**6
FLOOR = 300 * USD
WIDE = RoutingLimits(transfer_usd=10_000, window_usd=50_000)
NO_REPLACEMENT = {lane: FeeSchedule(replace_after=10_000) for lane in SenderRole}
VIEW = api.MarketView(
    view=1, now_ms=1_000, seed=1, prices=(api.Price(USDC, 10**8, 6, 0),),
    gas=(api.Gas(HOME, 10**9, 2_000 * 10**8), api.Gas(AWAY, 10**9, 2_000 * 10**8)),
)  # fmt: skip


class Died(BaseException):
    """The process was killed here."""


@dataclass
class Fuse:
    """Kills the process after `left` steps, or never if `left` is None."""

    left: int | None = None
    names: list[str] = field(default_factory=list)

    def step(self, name: str) -> None:
        self.names.append(name)
        if self.left == 0:
            raise Died(name)
        if self.left is not None:
            self.left -= 1


class FusedLedger(TransactionLedger):
    fuse: Fuse

    def apply(self, changes: Iterable[Change], at: int) -> None:
        listed = list(changes)
        name = ",".join(str(getattr(one, "state", type(one).__name__)) for one in listed)
        self.fuse.step(f"before {name}")
        super().apply(listed, at)
        self.fuse.step(f"after {name}")


class FusedBook(ShipmentStore):
    fuse: Fuse

    def put(self, *shipments: Shipment) -> None:
        name = ",".join(shipment.state.value for shipment in shipments)
        self.fuse.step(f"before {name}")
        super().put(*shipments)
        self.fuse.step(f"after {name}")


@dataclass
class Fixed:
    """The built-in policy, run in this process. Records the views it was given."""

    config: RoutingConfig = field(default_factory=lambda: RoutingConfig(floor=FLOOR))
    state: bytes = b""
    views: list[api.MarketView] = field(default_factory=list)
    acts: int = 0
    greedy: bool = False

    async def run(self) -> None:
        await trio.sleep_forever()

    async def decide(self, view: api.MarketView) -> Outcome:
        self.views.append(view)
        if self.greedy:
            rows = tuple(structs.replace(one, capacity=api.Wide(10**12)) for one in view.bridges)
            view = structs.replace(view, bridges=rows)
        decisions, self.state = Routing(self.config).decide(view, self.state)
        self.acts += sum(isinstance(one, api.Act) for one in decisions)
        return Outcome(view.view, tuple(decisions), self.state, "policy", "", 0)


@dataclass
class Node:
    """One run of the node process, from start to exit."""

    env: WarpEnv
    clock: Clock
    router: RoutingRunner
    policy: Fixed
    ledger: TransactionLedger
    executor: Executor
    nursery: trio.Nursery
    metrics: Metrics

    async def round(self, seconds: float = 5.0, deliver: bool = False) -> None:
        """Mine a block, let the executor work, and run one round of the router."""
        self.env.mine()
        self.clock.now += seconds
        if deliver:
            await self.env.deliver()
        await self.settle()
        self.router.on_final(object())  # `show` does not read the snapshot
        await self.router.step(self.nursery)
        await self.settle()

    async def rounds(self, count: int, deliver: bool = False) -> None:
        for _ in range(count):
            await self.round(deliver=deliver)

    async def settle(self) -> None:
        """Run the executor until nothing more can happen before the next block."""
        with trio.fail_after(20):
            while not await self.quiet():
                for chain in self.env.chains:
                    self.executor.poke(chain)
                await trio.lowlevel.checkpoint()

    async def quiet(self) -> bool:
        for chain in self.env.chains.values():
            final = (await chain.head(Level.FINAL)).ref.number
            for task in self.ledger.open_tasks(chain.id, SenderRole.SETTLEMENT):
                receipts = await chain.receipts([each.hash for each in task.attempts])
                found = [receipt for receipt in receipts if receipt]
                seen = task.state is Task.MINED and found and found[0].block.number > final
                if not (seen or (task.state is Task.SENT and not found)):
                    return False
        follower = self.router.tracker
        for one in follower.shipments:
            if one.id in follower._sending:
                main = self.ledger.task(one.main_key) or self.ledger.task(one.key(0, last=False))
                if main is None or main.state is not Task.SENT:
                    return False
        return True

    @property
    def shipments(self) -> tuple[Shipment, ...]:
        return self.router.tracker.shipments

    def stock(self, chain: int) -> api.Holding:
        return next(row for row in self.policy.views[-1].inventory if row.chain == chain)


@dataclass
class Clock:
    now: float = 1_000.0


@asynccontextmanager
async def node_process(
    env: WarpEnv,
    path: Path,
    clock: Clock,
    fuse: Fuse | None = None,
    mode: Mode = Mode.LIVE,
    limits: RoutingLimits = WIDE,
    chains: dict[Any, Chain] | None = None,
) -> AsyncIterator[Node]:
    """Start the process from its store."""
    store, metrics, policy = Store(path / "keeper.db"), Metrics(), Fixed()
    ledger, book = FusedLedger(store), FusedBook(store)
    ledger.fuse = book.fuse = fuse or Fuse()
    ports: dict[Any, Chain] = dict(env.chains) if chains is None else chains
    keys = {(chain, SenderRole.SETTLEMENT): lambda: SECRET for chain in env.chains}
    executor = Executor(ledger, ports, mode, keys, schedules=NO_REPLACEMENT, poll_s=60)
    router = RoutingRunner(
        env.network, executor, ports, [env.route], policy, lambda _: VIEW, ME, limits, book,
        LaneTraffic(), metrics, clock=lambda: clock.now,
    )  # fmt: skip
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(executor.run)
            yield Node(env, clock, router, policy, ledger, executor, nursery, metrics)
            nursery.cancel_scope.cancel()
    finally:
        store.close()


def short(amount: int = 1_000 * USD) -> WarpEnv:
    """Return a model with funds on the HOME chain and none on AWAY."""
    env = WarpEnv()
    env.mine(3)
    env.fund(HOME, ME, amount)
    env.fund(AWAY, ME, 0)
    env.mine(3)
    return env


async def ended(node: Node, rounds: int = 40) -> None:
    """Run rounds with a relayer until no shipment is open and the AWAY balance is restored."""
    for _ in range(rounds):
        await node.round(deliver=True)
        if (
            not any(shipment.open for shipment in node.shipments)
            and node.stock(AWAY).available >= FLOOR
        ):
            return
    raise AssertionError([(shipment.state, shipment.why) for shipment in node.shipments])


async def test_a_policy_cannot_move_the_inventory_of_a_duty(tmp_path: Path) -> None:
    env, clock = short(), Clock()
    token, _ = env.route.tokens(next(one for one in env.route.crossings() if one.origin == HOME))
    duties = [Reservation(b"order", token, 1_000 * USD - FLOOR + 1)]
    async with node_process(env, tmp_path, clock) as node:
        node.executor.reservations.register(TokenUse.DUTY, lambda at: duties * (at == HOME))
        await node.round()
        assert (node.policy.acts, len(node.shipments)) == (1, 0)
        duties.clear()
        await node.round()
        assert len(node.shipments) == 1


async def test_a_low_balance_is_refilled_once(tmp_path: Path) -> None:
    env, clock = short(), Clock()
    async with node_process(env, tmp_path, clock) as node:
        await node.round()
        (one,) = node.shipments
        assert (one.state, one.amount) == (ShipmentState.WANTED, FLOOR)
        table = node.executor.reservations
        assert table.reserved(HOME, 0).total() == FLOOR
        for _ in range(6):
            await node.round()
            home, away = node.stock(HOME), node.stock(AWAY)
            assert (home.available, away.in_flight) == (700 * USD, FLOOR), "counted once, always"
        (one,) = node.shipments
        assert (one.state, one.left_ms > 0) == (ShipmentState.SENT, True)
        assert table.reserved(HOME, 0).total() == FLOOR, "an older balance still includes it"
        assert not table.reserved(HOME, 10**9)
        assert len(await env.dispatched(HOME)) == 1
        assert node.policy.acts == 1
        await env.deliver()
        await node.round()
        assert (node.stock(AWAY).available, node.stock(AWAY).in_flight) == (FLOOR, 0)
        assert node.shipments[0].open, "its arrival is not final yet"
        await ended(node)
        (one,) = node.shipments
        assert (one.state, one.latency_measured) == (ShipmentState.ARRIVED, True)
        own_rows = [row for view in node.policy.views for row in view.inventory if row.own]
        assert [(row.chain, row.own) for row in own_rows] == [(HOME, -FLOOR), (AWAY, FLOOR)]
        assert node.policy.views[0].inventory[0].own is None, "the first view knows nothing before"
        assert one.ended_ms - one.left_ms >= 30_000
        assert env.held(HOME, ME) + env.held(AWAY, ME) == 1_000 * USD
        (row,) = node.router.status()["shipments"]
        assert (row["state"], row["trouble"], row["age_s"]) == ("arrived", "", None)
        assert node.metrics.registry.get_sample_value(
            "keeper_shipments_total", {"state": "arrived"}
        ) == 1  # fmt: skip


async def run_until_killed(env: WarpEnv, path: Path, clock: Clock, fuse: Fuse) -> bool:
    """Run until the transfer completes or the process is killed. Return whether it completed."""
    try:
        async with node_process(env, path, clock, fuse) as node:
            await ended(node)
    except BaseException as error:
        if not _killed(error):
            raise
        return False
    return True


def _killed(error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        return all(_killed(inner) for inner in error.exceptions)
    return isinstance(error, Died | trio.Cancelled)


@pytest.mark.slow
async def test_a_kill_at_every_step_sends_nothing_twice(tmp_path: Path) -> None:
    names: list[str] = []
    for step in range(80):
        env, clock, path = short(), Clock(), tmp_path / str(step)
        path.mkdir()
        fuse = Fuse(step)
        done = await run_until_killed(env, path, clock, fuse)
        if done:
            break
        names.append(fuse.names[-1])
        clock.now += 20
        assert await run_until_killed(env, path, clock, Fuse())
        sent = await env.dispatched(HOME)
        assert len(sent) == 1, names[-1]
        assert (env.held(HOME, ME), env.held(AWAY, ME)) == (700 * USD, FLOOR)
    else:
        pytest.fail("it never finished")
    for wanted in ("wanted", "sent", "arrived", "NewTask", "SignedTransaction", "mined", "final"):
        assert {f"before {wanted}", f"after {wanted}"} <= set(names), names
    assert names.index("after wanted") < names.index("before NewTask"), "on disk before it is sent"


class Forgetful(FusedBook):
    """Negative control: loses all shipments on restart."""

    def all(self) -> list[Shipment]:
        return []


async def test_control_without_its_shipment_store_a_node_sends_twice(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    env, clock = short(), Clock()
    async with node_process(env, tmp_path, clock) as node:
        while not await env.dispatched(HOME):
            await node.round()
    monkeypatch.setattr(f"{__name__}.FusedBook", Forgetful)
    async with node_process(env, tmp_path, clock) as node:
        await node.rounds(4)
    assert len(await env.dispatched(HOME)) == 2


async def test_a_transfer_undone_by_a_source_chain_reorg_is_not_in_flight(tmp_path: Path) -> None:
    env, clock = short(), Clock()
    async with node_process(env, tmp_path, clock) as node:
        home = env.chains[HOME]
        while not await env.dispatched(HOME):
            await node.round()
        router = home.contracts[ENDS[HOME].router]
        home.contracts[ENDS[HOME].router] = _closed(router)
        home.reorg(1)
        home.forget()
        assert await env.dispatched(HOME) == []
        for _ in range(60):  # the executor rebroadcasts the transaction until its deadline
            await node.round()
            if not node.shipments[0].open:
                break
        assert node.shipments[0].state is ShipmentState.DROPPED
        assert (node.stock(HOME).available, node.stock(AWAY).in_flight) == (1_000 * USD, 0)
        own_rows = [row for view in node.policy.views for row in view.inventory if row.own]
        assert [(row.chain, int(row.own or 0)) for row in own_rows] == [
            (HOME, -FLOOR),
            (HOME, FLOOR),
        ]
        home.contracts[ENDS[HOME].router] = router
        clock.now += 60
        await ended(node)
        assert [one.state for one in node.shipments][-1] is ShipmentState.ARRIVED
        assert env.held(AWAY, ME) >= FLOOR
        assert len(await env.dispatched(HOME)) == sum(
            one.state is ShipmentState.ARRIVED for one in node.shipments
        )


def _closed(router: Callable[[Any], bytes]) -> Callable[[Any], bytes]:
    """Return a router that reverts every transfer."""

    def run(frame: Any) -> bytes:
        if (
            frame.call.data[:4]
            == calldata("transferRemote(uint32,bytes32,uint256)", 1, bytes(32), 1)[:4]
        ):
            raise Reverted
        return router(frame)

    return run


async def test_a_late_shipment_is_reported_and_stays_in_flight(tmp_path: Path) -> None:
    env, clock = short(), Clock()
    async with node_process(env, tmp_path, clock) as node:
        await node.rounds(6)
        assert node.router.status()["shipments"][0]["trouble"] == ""
        await node.round(seconds=240)
        (row,) = node.router.status()["shipments"]
        assert "more than 4 times the lane's p95 latency" in row["trouble"]
        assert node.metrics.registry.get_sample_value("keeper_shipments_late") == 1
        await node.rounds(3)
        assert (node.policy.acts, int(node.stock(AWAY).in_flight)) == (1, FLOOR)
        assert node.policy.views[-1].bridges == ()
    async with node_process(env, tmp_path, clock) as node:  # and after a restart
        await node.round()
        assert (node.policy.acts, int(node.stock(AWAY).in_flight)) == (0, FLOOR)
        await ended(node)
        assert (node.shipments[0].latency_measured, node.shipments[0].warned) == (False, False)
        assert node.metrics.registry.get_sample_value("keeper_shipments_late") == 0


async def test_a_bridge_with_an_unexpected_configuration_is_never_used(tmp_path: Path) -> None:
    env, clock = short(), Clock()
    env.fault = True
    async with node_process(env, tmp_path, clock) as node:
        await node.rounds(3)
        assert node.policy.views[-1].bridges == ()
        env.fault = False
        await node.round()
        assert node.shipments, "the control: as it should be, it is used"


def command(home: Path, *arguments: str) -> Any:
    found = CliRunner().invoke(app, [*arguments, "--home", str(home), "--json"])
    assert found.exit_code == 0, found.exception
    return json.loads(found.stdout)


async def test_an_operator_can_write_off_a_lost_shipment(tmp_path: Path) -> None:
    env, clock = short(), Clock()
    text = template.render(
        mode="live", password_file="", p2p_port=0, bootstrap=(), http_port=1,
        endpoints={HOME: ("http://x",)},
    )  # fmt: skip
    (tmp_path / "keeper.toml").write_text(text)
    async with node_process(env, tmp_path, clock) as node:
        await node.rounds(4)
        name = node.shipments[0].id.hex()
    refused = CliRunner().invoke(app, ["forget", name, "--home", str(tmp_path)])
    assert "and not late" in str(refused.exception)
    async with node_process(env, tmp_path, clock) as node:
        await node.round(seconds=300)
    (row,) = command(tmp_path, "transfers", "--open")
    assert (row["state"], row["late"], row["shipment"]) == ("sent", True, name)
    assert command(tmp_path, "forget", name[:8])["state"] == "forgotten"
    assert command(tmp_path, "transfers", "--open") == []
    assert "forgotten" in CliRunner().invoke(app, ["transfers", "--home", str(tmp_path)]).output
    assert "0 shipments" in str(CliRunner().invoke(
        app, ["forget", "ffff", "--home", str(tmp_path)]
    ).exception)  # fmt: skip
    async with node_process(env, tmp_path, clock) as node:
        await node.round()
        assert node.stock(AWAY).own == 0, "what will not come is no demand"
        assert (node.policy.acts, len(node.policy.views[-1].bridges)) == (1, 2)


@pytest.mark.parametrize("fault", ["divert", "unpaid"])
async def test_funds_that_a_bridge_did_not_pay_out_are_reported(tmp_path: Path, fault: str) -> None:
    env, clock = short(), Clock()
    env.divert = b"\x66" * 20 if fault == "divert" else b""
    env.unpaid = fault == "unpaid"
    async with node_process(env, tmp_path, clock) as node:
        await node.rounds(12, deliver=True)
        (row,) = node.router.status()["shipments"]
        assert "no log shows" in row["trouble"]
        assert node.shipments[0].open, "its value stays behind that verifier's limit"
        assert len(await env.dispatched(HOME)) == 1, "it is given nothing more"
        assert node.policy.views[-1].bridges == ()
    env.divert, env.unpaid = b"", False
    async with node_process(env, tmp_path, clock) as node:
        await node.round()
        assert node.policy.views[-1].bridges == (), "nor after a restart"


@pytest.mark.parametrize("mode", [Mode.OFF, Mode.SHADOW, Mode.DRY])
async def test_other_modes_send_nothing(tmp_path: Path, mode: Mode) -> None:
    env, clock = short(), Clock()
    async with node_process(env, tmp_path, clock, mode=mode) as node:
        await node.rounds(3)
        assert node.shipments == ()
        assert bool(node.policy.acts) is (mode is not Mode.OFF)
    assert await env.dispatched(HOME) == []
    assert env.held(HOME, ME) == 1_000 * USD


class UnreachableChain:
    """A chain whose endpoints are all down."""

    id = AWAY

    def __getattr__(self, _: str) -> Any:
        async def ask(*_: object) -> Any:
            raise RemoteFault("endpoint", Reason.ENDPOINT_DOWN)

        return ask


async def test_an_unreachable_chain_stops_transfers_and_keeps_shipments_open(
    tmp_path: Path,
) -> None:
    env, clock = short(), Clock()
    ports: dict[Any, Any] = {HOME: env.chains[HOME], AWAY: env.chains[AWAY]}
    async with node_process(env, tmp_path, clock, chains=ports) as node:
        await node.rounds(6)
        ports[AWAY] = UnreachableChain()
        await node.round()
        seen = node.policy.views[-1]
        assert (seen.bridges, [row.chain for row in seen.inventory]) == ((), [HOME])
        assert node.shipments[0].open
        ports[AWAY] = env.chains[AWAY]
        await ended(node)


async def test_an_amount_above_the_limit_is_sent_in_parts(tmp_path: Path) -> None:
    env, clock = short(), Clock()
    tight = RoutingLimits(200, 250, window_s=600, cost_ppm=20_000)
    async with node_process(env, tmp_path, clock, limits=tight) as node:
        node.policy.config = RoutingConfig(
            floor=FLOOR, max_cost_ppm=20_000
        )  # gas is a larger share of small transfers
        await node.rounds(8)
        assert [one.amount for one in node.shipments] == [200 * USD, 50 * USD]
        assert [one.capacity for one in node.policy.views[-1].bridges] == [0, 0]
        assert node.router.status()["refused"] == 0
        await node.round(seconds=600, deliver=True)
        await ended(node)
        assert sum(one.amount for one in node.shipments) == FLOOR


async def test_limits_are_enforced_whatever_the_policy_decides(tmp_path: Path) -> None:
    env, clock = short(), Clock()
    async with node_process(env, tmp_path, clock, limits=RoutingLimits(transfer_usd=299)) as node:
        node.policy.greedy = True
        await node.rounds(3)
        assert node.policy.acts == 3
        assert node.shipments == ()
        assert node.router.status()["refused"] == 1


SLOW_BLOCKS = 200
"""A depth of finality at which the final block's state is pruned."""


def slow_destination() -> WarpEnv:
    env = short()
    env.chains[AWAY].finality = DepthFinality(SLOW_BLOCKS)
    env.chains[AWAY].mine(SLOW_BLOCKS)
    return env


async def test_an_arrival_becomes_final_without_the_final_blocks_state(tmp_path: Path) -> None:
    env, clock = slow_destination(), Clock()
    async with node_process(env, tmp_path, clock) as node:
        await node.rounds(10, deliver=True)
        assert (env.held(AWAY, ME), node.shipments[0].state) == (FLOOR, ShipmentState.SENT)
    env.chains[AWAY].mine(SLOW_BLOCKS)
    async with node_process(env, tmp_path, clock) as node:
        await node.round()
        assert node.shipments[0].state is ShipmentState.ARRIVED


@pytest.mark.parametrize("reorgs", [0, 1])
async def test_an_expiry_is_final_with_the_block_that_showed_it(tmp_path, monkeypatch, reorgs):
    env, clock = slow_destination(), Clock()
    async with node_process(env, tmp_path, clock) as node:
        await node.rounds(6)
        monkeypatch.setattr(type(env.route), "stage", lambda *_: Stage.RETURNED)
        await node.round()
        if reorgs:
            env.chains[AWAY].reorg(1)
        for _ in range(1 + reorgs):
            await node.round()
            assert node.shipments[0].state is ShipmentState.SENT
            env.chains[AWAY].mine(SLOW_BLOCKS)
            await node.round()
        assert node.shipments[0].state is ShipmentState.RETURNED


async def test_an_unreadable_or_unusable_lane_is_reported_with_its_cause(tmp_path, monkeypatch):
    async def refuse(*_):
        raise RemoteFault("endpoint", Reason.RPC_ERROR, "calls are disabled")

    def causes():
        return {work.chain: work.cause for work in node.router.pending()}

    env, clock = short(0), Clock()
    async with node_process(env, tmp_path, clock) as node:
        node.policy.config = RoutingConfig()  # it has no target
        assert set(causes().values()) == {"it has not run yet"}
        with monkeypatch.context() as patch:
            patch.setattr(env.chains[AWAY], "calls", refuse)
            await node.round()
        assert (list(causes()), "calls are disabled" in causes()[AWAY]) == ([AWAY], True)
        await node.round()
        assert not causes()
        env.fault = True
        await node.round()
        assert len(causes()) == 2


async def test_a_reverted_transfer_is_pending_until_its_failure_is_final(tmp_path):
    env, clock = short(), Clock()
    async with node_process(env, tmp_path, clock) as node:
        await node.round()
        while node.ledger.task(node.shipments[0].main_key) is None:
            await node.round()
        contracts, router = env.chains[HOME].contracts, ENDS[HOME].router
        contracts[router] = _closed(contracts[router])
        await node.round()
        while node.shipments[0].open:
            (work,) = node.router.pending()
            assert (work.chain, work.cause) == (HOME, "its transaction has reverted")
            await node.round()
        assert work.id not in {later.id for later in node.router.pending()}


async def test_transfers_that_cannot_start_stay_pending_through_their_backoff(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("keeper.network.runners.routing.runner.READ_PAUSES_S", (0, 0))

    def unsent():
        return [work for work in node.router.pending() if isinstance(work.id, Crossing)]

    env, clock = short(), Clock()
    refusal = AsyncMock(side_effect=RemoteFault("endpoint", Reason.RPC_ERROR, "no estimates"))
    async with node_process(env, tmp_path, clock) as node:
        node.executor.submit = refusal
        while not unsent():
            assert clock.now < 1_300
            await node.round(15)
        for _ in range(40):
            await node.round(120)
            assert "no estimates" in unsent()[0].cause
    async with node_process(env, tmp_path, clock) as node:
        assert unsent()
        clock.now += AFTER_FAILURES.max_s
        await ended(node)
        assert not unsent()


@pytest.mark.parametrize(
    ("funds", "settings", "limits", "cause"),
    [
        (1_000, {"max_security": 0}, {}, "its bridges need max_security = "),
        (1_000, {"deadline_ms": 1_000}, {}, "over deadline_ms = 1000"),
        (1_000, {"max_cost_ppm": 1}, {}, "over max_cost_ppm = 1"),
        (1_000, {}, {"window_usd": 200}, "[routing] window_usd: 0 USD are left"),
        (1_000, {}, {"deadline_s": 1}, "(deadline_s)"),
        (1_000, {}, {"cost_ppm": 1}, "the node refuses the transfer"),
        (300, {}, {}, f"chain {HOME} has too few spare funds"),
    ],
)
async def test_an_unmet_target_is_pending_with_what_binds(tmp_path, funds, settings, limits, cause):
    env, clock = short(funds * USD), Clock()
    async with node_process(env, tmp_path, clock, limits=structs.replace(WIDE, **limits)) as node:
        node.policy.config = RoutingConfig(floor=FLOOR, **settings)
        await node.rounds(5, deliver=True)
        (work,) = node.router.pending()
        assert (work.name, work.chain) == ("refill of a balance", AWAY)
        assert cause in work.cause


async def test_a_target_that_is_nearly_met_is_not_pending(tmp_path):
    env, clock = short(FLOOR), Clock()
    env.fund(AWAY, ME, FLOOR - USD)
    async with node_process(env, tmp_path, clock) as node:
        await node.round()
        assert (node.policy.acts, list(node.router.pending())) == (0, [])
        (reason,) = node.router.status()["skipped"]
        assert "it is near its level" in reason
