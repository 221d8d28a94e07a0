"""A guarded position on the page: how it stands, what the guard did, and when it lacks funds."""

from types import SimpleNamespace
from typing import Any, cast

import trio
import trio.testing

from keeper.chain.port import BlockRef
from keeper.common.store import Store
from keeper.common.units import BlockNumber, ChainId
from keeper.guard.decision import USD, FundingSource, GuardSettings, RescueMethod, StepChoice
from keeper.guard.position import Position, TokenPosition
from keeper.guard.rescue import GuardedAccount, Rescue, RescueState
from keeper.guard.service import KnownAccount
from keeper.guard.store import GuardStore
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.guard import GuardDashboard
from tests.support.guard_memory import AWAY, HOME, World, started
from tests.support.guard_memory import WARD as GUARDED

OWNER = b"\xab" * 20
WARD = GuardedAccount(OWNER, "aave", GuardSettings(1_040_000, 1_090_000, 10_000 * USD))
AT = BlockRef(ChainId(8453), BlockNumber(7), b"")
DEBT = TokenPosition(b"u" * 20, "USDC", 6, 1_000 * 10**6, 10**8)
HELD = TokenPosition(b"w" * 20, "WETH", 18, 10**18, 2_000 * 10**8, 800_000)


class Scene:
    """A guard that watches one position."""

    def __init__(self) -> None:
        self.seen = KnownAccount()
        self.done: list[Rescue] = []
        guard = SimpleNamespace(
            account=b"\xcd" * 20,
            watched=lambda: [(WARD, self.seen)],
            rescues=lambda: self.done,
        )
        self.diary = EventLog(Store(":memory:"))
        self.owner = GuardDashboard(cast(Any, guard), self.diary)

    def stands(self, health_ppm: int, why: str) -> dict[str, Any]:
        self.seen.position = Position(OWNER, AT, health_ppm, (DEBT,), (HELD,))
        self.seen.choice = StepChoice(why, 1_050_000)
        self.owner.look(0.0)
        row = self.owner.row("0x" + WARD.key.hex())
        assert row is not None
        return row


def test_a_position_shows_its_health_what_it_holds_and_what_falls_would_do() -> None:
    scene = Scene()
    row = scene.stands(1_200_000, "at 1.05 it repays from its own chain")
    assert (row["name"], row["standing"], row["where"]) == (
        "0xabab…abab",
        "above floor",
        "aave, Base",
    )
    assert [(one["then"], one["health_ppm"]) for one in row["falls"]] == [
        ("fine", 1_080_000), ("in danger", 960_000), ("in danger", 840_000),
    ]  # fmt: skip
    assert [leg["uusd"] for leg in row["legs"]] == [2_000 * USD, -1_000 * USD]
    assert not list(scene.owner.troubles(0.0))
    assert scene.owner.stands() == "1 position is above the floor. "
    assert scene.owner.find("ABAB") == ["0x" + WARD.key.hex()]


def test_one_in_danger_without_funds_says_what_to_send_and_where() -> None:
    scene = Scene()
    assert scene.stands(1_020_000, "it has no funds")["standing"] == "below floor"
    (trouble,) = scene.owner.troubles(0.0)
    assert (trouble.kind, trouble.why) == (
        "funds",
        "the health of 0xabab…abab is 1.02; it has no funds",
    )
    assert trouble.todo[0].command == "0x" + "cd" * 20


def test_one_in_danger_that_the_mode_does_not_save_is_told() -> None:
    scene = Scene()
    scene.stands(1_020_000, "it repays")
    means = FundingSource(RescueMethod.REPAY, "funds", b"u" * 20, 100 * USD, 2)
    scene.seen.choice = StepChoice("it repays", 1_050_000, means, 100 * USD)
    assert not list(scene.owner.troubles(0.0)), "it is about to"
    scene.seen.told = RescueMethod.REPAY
    (trouble,) = scene.owner.troubles(0.0)
    assert (trouble.kind, trouble.why, trouble.todo[0].command) == (
        "floor",
        "the health of 0xabab…abab is 1.02, and its keeper's mode sends nothing",
        'mode = "live"',
    )


async def test_funds_that_a_bridge_gives_back_keep_no_owner_from_hearing_what_to_send() -> None:
    world, store = World({HOME: 0, AWAY: 20_000 * USD}, gives_back=True), Store(":memory:")
    guard = started(world, store, lambda: 1_000_000 + world.block)
    GuardStore(store).guard(GUARDED)
    owner, kinds = GuardDashboard(guard, EventLog(Store(":memory:"))), []
    async with trio.open_nursery() as nursery:
        for _ in range(8):
            await guard.round(nursery)
            await trio.testing.wait_all_tasks_blocked()
            kinds.append([trouble.kind for trouble in owner.troubles(0.0)])
            world.next_block()
    assert [one.state for one in guard.rescues()] == [RescueState.OPEN]
    assert (kinds[1], kinds[-1]) == ([], ["funds"]), "on their way, then given back"


async def test_an_account_that_is_guarded_no_longer_has_no_health_in_prometheus() -> None:
    world, store = World({HOME: 0, AWAY: 0}), Store(":memory:")
    guard, book = started(world, store, lambda: 1_000_000), GuardStore(store)
    seen = []
    async with trio.open_nursery() as nursery:
        for change in (book.leave, book.guard, book.leave, book.guard):  # never seen, then seen
            change(GUARDED)
            await guard.round(nursery)
            world.next_block()
            (family,) = guard._health.collect()
            seen.append(len(family.samples))
    assert seen == [0, 1, 0, 1]


def test_a_rescue_is_told_when_it_begins_and_when_it_ends_once() -> None:
    scene = Scene()
    one = Rescue(
        b"r" * 32, WARD.key, RescueMethod.REPAY, 100 * USD, 1_020_000, "it repays", 1_000, 2
    )
    for state in (RescueState.OPEN, RescueState.OPEN, RescueState.DONE, RescueState.DONE):
        scene.done = [one if state is RescueState.OPEN else one.ended(state, 1_010, "")]
        scene.stands(1_090_000, "")
    assert [row["text"] for row in scene.diary.newest(9)] == [
        "0xabab…abab was rescued",
        "0xabab…abab fell too low; $100.00 are on their way",
    ]
    assert scene.stands(1_090_000, "")["last"] == "0xabab…abab was rescued"
