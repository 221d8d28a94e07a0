"""Funds on their way to a guarded account: late, lost, taken back, without a proof, and on chains
that no longer answer.
"""

from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest
import trio

from keeper.bridges.port import BACK_S, BridgeCall, Stage, Transfer
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.store import Store
from keeper.guard import execution
from keeper.guard.decision import USD
from keeper.guard.rescue import LIFE_S, Rescue, RescueState
from keeper.guard.store import GuardStore
from keeper.transactions.request import Status, TaskState
from tests.support import guard_memory
from tests.support.guard_memory import AWAY, HOME, WARD, Lane, World, live


class Run:
    """A guard that has sent funds over the lane, and its book."""

    def __init__(self, path: Path, **changes: Any) -> None:
        self.world = World({HOME: 0, AWAY: 20_000 * USD})
        self.store, self.changes = Store(path / "guard.db"), changes
        self.book = GuardStore(self.store)
        self.book.guard(WARD)
        self.go(1)
        assert self.count(b"b") == 1

    def go(self, rounds: int, **changes: Any) -> None:
        trio.run(lambda: live(self.world, self.store, rounds, **(self.changes | changes)))

    def count(self, kind: bytes) -> int:
        return sum(data[:1] == kind for data in self.world.sent)

    @property
    def first(self) -> Rescue:
        return self.book.rescues()[0]


def test_a_bridge_that_gives_funds_back_gets_no_more_until_they_are_there(tmp_path: Path) -> None:
    run = Run(tmp_path)
    run.world.gives_back = True
    run.go(100)
    assert (run.count(b"b"), run.first.state) == (1, RescueState.OPEN)
    run.world.block += BACK_S
    run.go(5)
    assert (run.count(b"b"), run.first.state) == (2, RescueState.FAILED)


def test_what_a_bridge_gives_back_is_not_spent(tmp_path: Path) -> None:
    """The account may have as much of other funds as its operator allows."""
    run = Run(tmp_path)
    run.book.guard(replace(WARD, wish=replace(WARD.wish, most=run.first.amount)))
    run.world.gives_back = True
    run.go(8)
    run.world.funds[HOME] = 20_000 * USD
    run.go(1)
    assert run.count(b"r") == 1


def test_funds_are_found_in_the_block_that_counts(tmp_path: Path) -> None:
    """A reorganisation, and a higher fee, make another transfer of the same wish."""

    async def taken_back() -> None:
        async with trio.open_nursery() as nursery:
            guard = guard_memory.started(run.world, run.store, lambda: 1_000_000 + run.world.block)
            for number in range(8):
                await guard.round(nursery)
                await trio.testing.wait_all_tasks_blocked()
                if number == 0:
                    run.world.retract(b"b")
                run.world.next_block()

    run = Run(tmp_path)
    trio.run(taken_back)
    assert [one.state for one in run.book.rescues()] == [RescueState.DONE] * 2
    assert run.count(b"r") == 1


@pytest.mark.parametrize("known", [(HOME, AWAY), (HOME,)], ids=["silent", "no longer configured"])
def test_a_chain_that_is_away_keeps_no_funds_here_from_working(
    known: tuple[Any, ...], tmp_path: Path
) -> None:
    run = Run(tmp_path)
    run.world.away, run.world.collateral = True, 12_000 * USD
    run.world.funds[HOME] = 20_000 * USD
    run.go(3, known=known)
    assert run.count(b"r") == 1


def test_what_is_under_way_ends_though_its_chain_is_no_longer_configured(tmp_path: Path) -> None:
    run = Run(tmp_path)
    run.book.leave(WARD)
    run.go(3, known=(HOME,))
    assert run.first.state is RescueState.OPEN
    run.go(6)
    assert run.first.state is RescueState.DONE


def test_funds_arrive_while_a_venue_tells_no_health(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Once its oracle has a price again, they are needed at once."""

    async def unpriced(*_: Any) -> None:
        raise ValueError("the oracle tells no price")

    run = Run(tmp_path)
    monkeypatch.setattr(guard_memory.Market, "healths", unpriced)
    run.go(8)
    assert run.first.state is RescueState.DONE


def test_what_has_not_left_a_chain_waits_until_that_is_configured_again(tmp_path: Path) -> None:
    """The executor has no account there, and would end the keeper."""
    run = Run(tmp_path)
    run.world.tasks.clear()  # it died before
    run.world.leaves_at.clear()
    run.go(3, known=(HOME,))
    assert (run.count(b"b"), run.first.state) == (1, RescueState.OPEN)
    run.go(1)
    assert run.count(b"b") == 2


def test_the_ledger_may_forget_what_left_long_ago(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(guard_memory, "LANE_BLOCKS", 50)
    run = Run(tmp_path)
    run.go(5)

    async def forgotten(self: Any, key: bytes) -> None:
        return None

    monkeypatch.setattr(guard_memory.Executor, "look", forgotten)
    run.book.leave(WARD)
    run.go(50)
    assert (run.first.state, run.count(b"b")) == (RescueState.DONE, 1)


def test_one_transfer_leaves_a_chain_at_a_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A bridge may take what the newest approval says, and not what two say together."""
    monkeypatch.setattr(guard_memory, "LANE_BLOCKS", 50)
    run = Run(tmp_path)
    run.book.guard(replace(WARD, owner=b"\x14" * 20))
    run.book.guard(replace(WARD, owner=b"\x15" * 20))
    run.go(1)
    assert run.count(b"b") == 2
    run.go(2)
    assert run.count(b"b") == 3


def test_what_left_for_a_silent_chain_keeps_no_other_account_waiting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Where funds are is asked of the chain they go to, also after a restart."""

    async def silent(*_: Any) -> None:
        raise RemoteFault("endpoints", Reason.NO_QUORUM)

    monkeypatch.setattr(guard_memory, "LANE_BLOCKS", 2 * LIFE_S)
    run = Run(tmp_path)
    monkeypatch.setattr(execution.RescueExecutor, "follow", silent)
    run.book.guard(replace(WARD, owner=b"\x14" * 20))
    run.book.guard(replace(WARD, owner=b"\x15" * 20))
    run.go(1)
    assert run.count(b"b") == 1, "it may be leaving just now"
    run.world.block += LIFE_S
    run.go(2)
    assert run.count(b"b") == 3, "one in each block"


def test_gas_is_capped_in_dollars(tmp_path: Path) -> None:
    """Of a coin of one dollar, a tenth pays for nothing when it matters."""
    run = Run(tmp_path)
    assert run.first.fee_cap == 300 * 10**18 > 2**64
    big = replace(run.first, sends=(BridgeCall(AWAY, bytes(20), b"", 25 * 10**18),))
    run.book.put(big)
    assert run.first == big


@dataclass
class Issuer(Lane):
    """A lane whose transfers somebody has to prove and to bring."""

    asked: list[str] = field(default_factory=list)
    proof: bytes = b"old"

    def proof_url(self, transfer: Transfer) -> str:
        return "proof"

    def proven(self, transfer: Transfer, answer: bytes) -> Transfer:
        return replace(transfer, payload=answer)

    def brought(self, transfer: Transfer) -> BridgeCall:
        return BridgeCall(HOME, b"\x51" * 20, b"d" + transfer.payload)

    def renewal_url(self, transfer: Transfer, refusal: str) -> str:
        return "again" if "re-signed" in refusal else ""

    def stage(self, transfer: Transfer, replies: list[bytes]) -> Stage:
        return Stage.READY if transfer.payload else Stage.SENT

    def ask(self, method: str, url: str) -> bytes:
        self.asked.append(f"{method} {url}")
        if method == "POST":
            self.proof = b"new"
        return self.proof


def test_a_proof_that_has_run_out_is_asked_for_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lane, submit = Issuer(), guard_memory.Executor.submit

    async def refuse(self: Any, intent: Any, *, settled: bool = True) -> Any:
        if intent.data == b"dold":
            said = "execution reverted: Message expired and must be re-signed"
            return guard_memory.TaskOutcome(intent.key, Status.REFUSED, detail=said)
        return await submit(self, intent, settled=settled)

    monkeypatch.setattr(guard_memory.Executor, "submit", refuse)
    monkeypatch.setattr(execution, "fetched", lane.ask)
    run = Run(tmp_path, lane=lane)
    run.go(6)
    assert lane.asked[:3] == ["GET proof", "POST again", "GET proof"]
    assert lane.asked.count("POST again") == 1
    assert run.world.sent[-1] == b"dnew"


def test_a_proof_may_come_later_than_the_funds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Anybody may deliver a transfer, while the issuer's service still thinks."""
    lane, told = Issuer(), trio.Event()

    def slow(method: str, url: str) -> bytes:
        trio.from_thread.run(told.wait)
        return b"proof"

    async def until_told() -> None:
        async with trio.open_nursery() as nursery:
            clock = lambda: 1_000_000 + run.world.block  # noqa: E731 short
            guard = guard_memory.started(run.world, run.store, clock, lane=lane)
            for _ in range(8):
                await guard.round(nursery)
                await trio.testing.wait_all_tasks_blocked()
                run.world.next_block()
            assert run.first.state is RescueState.DONE
            told.set()

    monkeypatch.setattr(Issuer, "stage", Lane.stage)
    monkeypatch.setattr(execution, "fetched", slow)
    run = Run(tmp_path, lane=lane)
    trio.run(until_told)
    assert run.count(b"d") == 0


def test_a_delivery_is_tried_until_one_is_mined(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lane, do = Issuer(), World.do

    def drop(self: World, intent: Any) -> None:
        do(self, intent)
        if intent.data[:1] == b"d" and self.sent.count(intent.data) < 20:
            task = self.tasks[intent.key]
            lost = replace(task.outcome, status=Status.DROPPED)
            self.tasks[intent.key] = replace(task, state=TaskState.DROPPED, outcome=lost)

    monkeypatch.setattr(World, "do", drop)
    monkeypatch.setattr(execution, "fetched", lane.ask)
    run = Run(tmp_path, lane=lane)
    run.go(30)
    assert run.count(b"d") == 20
