"""The relayer reads each sealed view once and limits its concurrent attempts."""

from collections import Counter
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from structlog.testing import capture_logs

from keeper import contracts
from keeper.common.hashing import keccak
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.timing.background import background_tasks
from keeper.contracts.calls import NEEDS_VOTES, decision_call
from keeper.network.duties import authorization
from keeper.network.duties.authorization import Authorizations
from keeper.network.duties.decision_work import NEEDLESS
from keeper.network.duties.due_calls.call import KINDS
from keeper.network.duties.headers import HEADER_RETRY_S
from keeper.network.duties.relayer import DecisionRelayer
from keeper.network.duties.standby_allowance import DAILY_RELAYS, StandbyAllowance
from keeper.snapshot.archive import Archive, ArchivedView
from keeper.snapshot.competition.award import AwardRule
from keeper.snapshot.competition.state import AwardState, OpenAward
from keeper.snapshot.competition.tasks.task import LiquidationTask, Target
from keeper.snapshot.decisions import Decision
from keeper.snapshot.derive import genesis
from keeper.snapshot.seals import SealedView
from keeper.snapshot.types import Snapshot
from keeper.transactions.ledger import NewTask, TransactionLedger
from keeper.transactions.lifecycle import MAX_IN_FLIGHT
from keeper.transactions.request import Status, TaskOutcome, TransactionRequest
from tests.support.blocks import in_background
from tests.support.consensus.memory_log import MemoryLog
from tests.support.models.snapshots import CHAIN, SPEC, VAULT, setting


class CountingArchive(Archive):
    """Counts how often each view is read and decoded."""

    def __init__(self) -> None:
        super().__init__(Store(":memory:"))
        self.reads: Counter[int] = Counter()

    def get(self, view: int) -> ArchivedView | None:
        self.reads[view] += 1
        return super().get(view)


@dataclass
class Chain:
    """Mines what is submitted after a second, and finalises it after ten."""

    begun: list[TransactionRequest] = field(default_factory=list)
    unmined: int = 0
    most: int = 0

    async def submit(
        self, request: TransactionRequest, *, wait_for_finality: bool = True
    ) -> TaskOutcome:
        self.begun.append(request)
        self.unmined += 1
        self.most = max(self.most, self.unmined)
        await trio.sleep(1)
        self.unmined -= 1
        return TaskOutcome(request.key, Status.SUCCEEDED, transaction=b"\1" * 32)

    async def wait(self, key: bytes) -> TaskOutcome:
        await trio.sleep(9)
        return TaskOutcome(key, Status.SUCCEEDED, transaction=b"\1" * 32)


def decisions_of(view: int, count: int) -> list[Decision]:
    keys = [keccak(bytes([view, number])) for number in range(count)]
    return [
        Decision("Attestation", CHAIN, VAULT, key, keccak(key), (key,), expiry=900) for key in keys
    ]


def env(views: int, per_view: int) -> tuple[CountingArchive, list[Snapshot]]:
    """Return an archive of views with decisions that are all outstanding; none is sealed."""
    archive, snapshots = CountingArchive(), []
    before = genesis(setting((AwardRule(),)))
    for view in range(1, views + 1):
        decisions = tuple(decisions_of(view, per_view))
        agreed = replace(before.state, outstanding=(*before.state.outstanding, *decisions))
        header = replace(before.header, view=view, book_hash=agreed.hash())
        before = replace(before, header=header, state=agreed, decisions=decisions)
        archive.add(keccak(bytes([view])), before, view)
        snapshots.append(before)
    return archive, snapshots


def sealed(views: int, per_view: int) -> tuple[CountingArchive, list[Snapshot]]:
    archive, snapshots = env(views, per_view)
    for view in range(1, views + 1):
        archive.add_seal(view, (1, 2, 3), 0)
    return archive, snapshots


def relayer_of(archive, chain, me=0, members=1, spec=SPEC, **options) -> DecisionRelayer:
    authorizations = Authorizations(spec, archive, MemoryLog(), {}, chain)
    parts = spec, authorizations, chain, me, members, Metrics(), trio.current_time
    return DecisionRelayer(*parts, **options)


async def run_for(relayer: DecisionRelayer, snapshot: Snapshot, seconds: float) -> None:
    relayer.on_final(snapshot)
    with trio.move_on_after(seconds):
        await relayer.run()


async def test_hundreds_of_decisions_read_each_sealed_view_once(autojump_clock: object) -> None:
    archive, snapshots = env(5, 60)
    chain = Chain()
    relayer = relayer_of(archive, chain)
    async with in_background(relayer.run):
        for snapshot in snapshots:
            relayer.on_final(snapshot)
        await trio.sleep(5)
        assert not chain.begun  # nothing is sealed
        assert not archive.reads
        for view in (1, 2, 4):
            archive.add_seal(view, (1, 2, 3), 0)
            relayer.on_seal(view)
        await trio.sleep(20)
    assert archive.reads == {1: 1, 2: 1, 4: 1}
    sealed = [decision for view in (1, 2, 4) for decision in decisions_of(view, 60)]
    first = archive.get(1)
    assert first is not None
    expected = SealedView(SPEC.id, first).prove(sealed[0].leaf)
    assert decision_call(sealed[0], expected.seal, expected.proof).data in {
        request.data for request in chain.begun
    }
    assert {request.key for request in chain.begun} == {
        keccak(decision.leaf + snapshots[0].root) for decision in sealed
    }
    assert chain.most == MAX_IN_FLIGHT


async def test_decisions_are_relayed_with_votes_after_a_stolen_key_is_revoked(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Calls that differ in their seal or deadline must not share a task key."""
    archive, (snapshot,) = sealed(1, 3)
    decision, two, three = decisions_of(1, 3)
    waiting = [decision, two, replace(three, expiry=901)]
    snapshot = replace(snapshot, decisions=tuple(waiting))
    snapshot = replace(snapshot, state=replace(snapshot.state, outstanding=tuple(waiting)))
    archive = CountingArchive()
    archive.add(b"digest", snapshot, 1)
    archive.add_seal(1, (1, 2, 3), 0)
    votes = (1, 1, b"r" * 32, 0, b"p" * 32, 5, b"b" * 32, 1, [(b"1" * 32, b"2" * 32)])
    shut = set[int]()
    monkeypatch.setattr(authorization, "revoked", lambda *_: frozenset(shut))
    monkeypatch.setattr(
        authorization, "voted_view", lambda *_: SealedView(SPEC.id, archive.get(1), votes)
    )
    contracts = (("Vault", VAULT), ("Snapshots", b"\x44" * 20))
    spec = replace(SPEC, chains=(replace(SPEC.chains[0], contracts=contracts),))
    ledger = TransactionLedger(Store(":memory:"))

    class Reverting:
        """Records every request in the ledger, as the executor does, and reverts it."""

        async def submit(
            self, request: TransactionRequest, *, wait_for_finality: bool = True
        ) -> TaskOutcome:
            ledger.apply([NewTask(request)], 0)
            await trio.sleep(1)
            return TaskOutcome(request.key, Status.REVERTED)

    chain: Any = Reverting()
    watchers: Any = {CHAIN: SimpleNamespace(index=SimpleNamespace(newest=Mock()))}
    authorizations = Authorizations(spec, archive, MemoryLog(), watchers, chain)
    relayer = DecisionRelayer(spec, authorizations, chain, 0, 1, Metrics(), trio.current_time)
    relayer.on_final(snapshot)
    for revoked, known in (
        ((), 3),
        ((snapshot.header.epoch,), 8),
    ):  # 2 roots and 3 decisions are added
        shut.update(revoked)
        with trio.move_on_after(20):
            await relayer.run()
        assert len(ledger.recent()) == known


async def test_a_restarted_relayer_resumes_without_a_search(autojump_clock: object) -> None:
    archive, snapshots = sealed(40, 3)
    waiting = decisions_of(7, 3)
    agreed = replace(snapshots[-1].state, outstanding=tuple(waiting))
    chain = Chain()
    again = relayer_of(archive, chain)
    await run_for(again, replace(snapshots[-1], state=agreed, decisions=()), 5)
    assert archive.reads == {7: 1}
    assert len(chain.begun) == 3


@pytest.mark.parametrize(("reason", "sent"), [(NEEDS_VOTES, 3), ("vault: decision used", 1)])
async def test_a_decision_that_needs_votes_is_resent_under_a_stored_root(
    autojump_clock, monkeypatch, reason, sent
):
    archive, (snapshot,) = sealed(1, 1)
    votes = (1, 1, b"r" * 32, 0, b"p" * 32, 5, b"b" * 32, 1, [(b"1" * 32, b"2" * 32)])
    voted = SealedView(SPEC.id, archive.get(1), votes)
    monkeypatch.setattr(authorization, "voted_view", lambda *_: voted)
    contracts = (("Vault", VAULT), ("Snapshots", b"\x44" * 20))
    spec = replace(SPEC, chains=(replace(SPEC.chains[0], contracts=contracts),))
    requests = []

    async def submit(request, *, wait_for_finality=True):
        requests.append(request)
        return TaskOutcome(request.key, Status.REFUSED, detail=reason)

    relayer = relayer_of(archive, SimpleNamespace(submit=submit), spec=spec)
    await run_for(relayer, snapshot, 0.5)
    assert [request.to for request in requests] == [VAULT, b"\x44" * 20, VAULT][:sent]
    (decision,) = snapshot.decisions
    stored = voted.prove(decision.leaf)
    assert stored.seal[5] == 0
    assert (requests[-1].data == decision_call(decision, stored.seal, stored.proof).data) == (
        sent == 3
    )


def member_of_four(archive, me, submit):
    return relayer_of(archive, SimpleNamespace(submit=submit), me, 4)


@pytest.mark.slow
@pytest.mark.parametrize("running", [4, 3])
async def test_members_do_not_repeat_each_others_work_in_a_backlog(autojump_clock, running):
    """Each member gets 16 decisions mined in 2 s, so 500 take far longer than one plain turn."""
    archive, snapshots = sealed(5, 100)
    last, submitted = snapshots[-1], Counter()
    left = {keccak(decision.leaf + last.root): decision for decision in last.state.outstanding}

    def sender():
        slots = trio.Semaphore(16)

        async def submit(request, *, wait_for_finality=True):
            submitted[request.key] += 1
            async with slots:
                await trio.sleep(2)
            left.pop(request.key, None)
            return TaskOutcome(request.key, Status.SUCCEEDED)

        return submit

    members = [member_of_four(archive, me, sender()) for me in range(running)]
    with trio.fail_after(60):
        async with background_tasks() as nursery:
            for member in members:
                nursery.start_soon(member.run)
            while left:
                agreed = replace(last.state, outstanding=tuple(left.values()))
                for member in members:
                    member.on_final(replace(last, state=agreed))
                await trio.sleep(1)
    assert submitted.total() == 500


async def test_a_decision_that_awaits_slow_finality_is_simulated_only_a_few_times(autojump_clock):
    archive, (snapshot,) = sealed(1, 1)
    attempts = []

    async def submit(request, *, wait_for_finality=True):
        attempts.append(trio.current_time())
        return TaskOutcome(request.key, Status.REFUSED, detail="vault: decision used")

    relayer = member_of_four(archive, 0, submit)
    await run_for(relayer, snapshot, 1_200)
    assert attempts[1] - attempts[0] <= 17
    assert 8 <= len(attempts) <= 13


async def test_a_repeated_refusal_is_logged_once_per_cause(autojump_clock):
    archive, (snapshot,) = sealed(1, 3)
    attempts = Counter()
    causes = ["only once", *["vault: paused"] * 3, *["vault: decision used"] * 2]
    causes += ["awards: task is done"] * 2

    async def submit(request, *, wait_for_finality=True):
        cause = dict(enumerate(causes)).get(attempts[request.key], "vault: token refused")
        attempts[request.key] += 1
        return TaskOutcome(request.key, Status.REFUSED, detail=cause)

    relayer = member_of_four(archive, 0, submit)
    relayer.on_final(snapshot)
    with capture_logs() as logs, trio.move_on_after(3_600):
        await relayer.run()
    logged = [(row["kind"], row["cause"]) for row in logs if row["event"] == "decision_refused"]
    assert logged == [("Attestation", "vault: paused"), ("Attestation", "vault: token refused")]


@pytest.mark.parametrize(("starts_in_s", "sent_after_s"), [(-3, 4), (1, 4), (2, 0)])
async def test_a_void_waits_one_turn_if_the_winner_may_have_sent_its_execution(
    autojump_clock, starts_in_s, sent_after_s
):
    archive, (snapshot,) = sealed(1, 1)
    spec, sent = SPEC, []
    start = (spec.genesis_time_ms + snapshot.header.tick * spec.tick_ms) // 1000 + starts_in_s
    task = LiquidationTask(
        decisions_of(1, 1)[0].key, Target(CHAIN, bytes(32), VAULT, bytes(32)), *[1] * 6
    )
    award = OpenAward(task, task.id, (VAULT,), 1, 1, start, 10, 4, start + 10, start + 70)
    rules = {"award": AwardState(awards=(award,)).encode()}

    async def submit(request, *, wait_for_finality):
        sent.append(trio.current_time())
        return TaskOutcome(request.key, Status.SUCCEEDED)

    relayer = relayer_of(archive, SimpleNamespace(submit=submit), spec=spec)
    await run_for(relayer, replace(snapshot, state=replace(snapshot.state, rules=rules)), 10)
    assert sent[0] == sent_after_s


async def test_a_header_that_was_not_mined_is_posted_again(autojump_clock):
    archive, _ = sealed(1, 0)
    outcomes = [TaskOutcome(b"", Status.DROPPED), TaskOutcome(b"", Status.SUCCEEDED)]
    executor = Mock(submit=AsyncMock(side_effect=outcomes))
    spec = replace(SPEC, chains=(replace(SPEC.chain(CHAIN), contracts=(("Snapshots", VAULT),)),))
    relayer = relayer_of(archive, executor, spec=spec)
    async with in_background(relayer.run):
        for attempts in (1, 2, 2):
            relayer.on_seal(1)
            await trio.sleep(HEADER_RETRY_S)
            assert executor.submit.call_count == attempts


@pytest.mark.parametrize("restarts", [False, True])
async def test_an_expired_decision_is_relayed_when_it_is_made_again(autojump_clock, restarts):
    """The view that drops it makes it again, with the same leaf and a later expiry."""
    archive, (snapshot,) = sealed(1, 1)
    ledger, deadlines = TransactionLedger(Store(":memory:")), set()

    async def submit(request, *, wait_for_finality):
        ledger.apply([NewTask(request)], 0)  # it refuses a known key with another deadline
        deadlines.add(request.deadline)
        return TaskOutcome(request.key, Status.DROPPED)

    chain = SimpleNamespace(submit=submit)
    relayer = relayer_of(archive, chain)
    for expiry in (900, 2_700):
        outstanding = (replace(snapshot.decisions[0], expiry=expiry),)
        relayer = relayer_of(archive, chain) if restarts else relayer
        await run_for(
            relayer, replace(snapshot, state=replace(snapshot.state, outstanding=outstanding)), 10
        )
    assert deadlines == {900, 2_700}


OWN = b"k" * 20


def claim(number, payee=VAULT):
    order = keccak(bytes([number]) + payee)
    return Decision("StandbyClaim", CHAIN, VAULT, order, order, (order, payee, 1, 0), expiry=900)


async def relay(decisions, chain, me=0, **checks):
    """Relay one view's decisions for 90 s; return how many of each kind were sent."""
    first = genesis(setting((AwardRule(),)))
    state = replace(first.state, outstanding=tuple(decisions))
    header = replace(first.header, view=1, book_hash=state.hash())
    snapshot = replace(first, header=header, state=state, decisions=tuple(decisions))
    archive = CountingArchive()
    archive.add(keccak(b"view"), snapshot, 1)
    archive.add_seal(1, (1, 2, 3), 0)
    allowance = StandbyAllowance(lambda _, payee: payee == OWN, **checks)
    relayer = relayer_of(archive, chain, me, allowance=allowance)
    await run_for(relayer, snapshot, 90)
    sent = {request.key: request for request in chain.begun}.values()
    return Counter("own" if OWN in one.data else one.why.removeprefix("relay ") for one in sent)


class SlowFinality(Chain):
    async def wait(self, key):
        await trio.sleep_forever()


async def test_a_flood_of_standby_decisions_costs_a_member_only_its_allowance(autojump_clock):
    order = bytes(32)
    withdrawal = Decision("StandbyWithdrawal", CHAIN, VAULT, order, order, (order, 0), expiry=900)
    flood, own = map(claim, range(100)), (claim(number, OWN) for number in range(30))
    chain = SlowFinality()
    sent = await relay([*flood, *own, withdrawal], chain)
    assert sent == {"StandbyClaim": DAILY_RELAYS["StandbyClaim"], "own": 30, "StandbyWithdrawal": 1}
    assert chain.most == 1


def test_dust_locks_leave_allowance_for_the_withdrawals_of_served_orders():
    dust, served = (
        Decision("StandbyWithdrawal", CHAIN, VAULT, order, order, (order, 0), expiry=900)
        for order in (keccak(b"dust"), keccak(b"served"))
    )
    allowance, sent = StandbyAllowance(has_served=lambda order: order == served.key), Counter()
    for decision in (dust, served):
        while not allowance.refusal(decision, 0):
            allowance.charge(decision, 0)
            sent[decision.key] += 1
    assert sent == {dust.key: 32, served.key: 16}
    assert allowance.refusal(dust, 3_600)
    assert not allowance.refusal(served, 3_600)


async def test_a_claim_that_another_member_has_relayed_uses_no_allowance(autojump_clock):
    class Done(Chain):
        async def submit(self, request, wait_for_finality):
            self.begun.append(request)
            return TaskOutcome(request.key, Status.REFUSED, detail="standby: claimed already")

    assert await relay([*map(claim, range(30))], Done()) == {"StandbyClaim": 30}


async def test_a_keeper_outside_the_committee_relays_only_its_own_claims(autojump_clock):
    decisions = [claim(0), claim(1, OWN), *decisions_of(1, 1)]
    assert await relay(decisions, SlowFinality(), me=None) == {"own": 1}


async def test_standby_decisions_wait_while_duties_need_the_gas(autojump_clock):
    decisions = [claim(0), claim(1, OWN), *decisions_of(1, 1)]
    with capture_logs() as logs:
        sent = await relay(decisions, SlowFinality(), has_spare_gas=lambda _: False)
    assert sent == {"Attestation": 1}
    assert [row["cause"] for row in logs] == ["this keeper's duties need its gas"]


async def test_a_curse_is_relayed_after_its_chain_was_halted_for_an_hour(autojump_clock):
    _, (snapshot,) = env(1, 1)
    curse = (Decision("BreakerChange", CHAIN, VAULT, b"", keccak(b""), (bytes(32), 5, 3, 1, 0)),)
    snapshot = replace(snapshot, decisions=curse, state=replace(snapshot.state, outstanding=curse))
    archive, chain = CountingArchive(), Chain()
    archive.add(b"digest", snapshot, 1)
    archive.add_seal(1, (1, 2, 3), 0)
    relayer = relayer_of(archive, chain)
    for seconds in (0, 3_600, 3_660):
        tick = snapshot.header.tick + seconds * 1000 // SPEC.tick_ms
        await run_for(relayer, replace(snapshot, header=replace(snapshot.header, tick=tick)), 100)
    first, second = {request.key: request.deadline for request in chain.begun}.values()
    assert second == first + 3_600


async def test_a_heartbeat_passes_decisions_that_wait_for_lower_fees(autojump_clock):
    class Expensive(Chain):
        async def submit(self, request, wait_for_finality):
            self.begun.append(request)
            await trio.sleep_forever()

    chain = Expensive()
    heartbeat = Decision("Heartbeat", CHAIN, VAULT, b"", keccak(b""), (900,), expiry=900)
    sent = await relay([*decisions_of(1, 40), heartbeat], chain)
    assert sent == {"Attestation": MAX_IN_FLIGHT, "Heartbeat": 1}
    assert [request.cap_usd for request in chain.begun if request.urgent] == [1_500]


@pytest.mark.parametrize(
    ("details", "causes"),
    [
        (["breaker: stopped"], ["breaker: stopped"]),
        (["breaker: stopped", "vault: decision expired"], ["breaker: stopped"]),
        (["breaker: stopped", "awards: task is done"], []),
        (["breaker: stopped", ""], []),
    ],
)
async def test_a_decision_is_pending_with_its_refusal_until_it_is_done(
    autojump_clock, details, causes
):
    archive, (snapshot,) = sealed(1, 1)
    answers = iter(details)

    async def submit(request, *, wait_for_finality):
        if detail := next(answers, details[-1]):
            return TaskOutcome(request.key, Status.REFUSED, detail=detail)
        return TaskOutcome(request.key, Status.SUCCEEDED, transaction=b"\1" * 32)

    async def never_final(key):
        await trio.sleep_forever()

    chain = SimpleNamespace(submit=submit, wait=never_final)
    relayer = relayer_of(archive, chain)
    await run_for(relayer, snapshot, 60)
    assert [work.cause for work in relayer.pending()] == causes


def test_every_revert_reason_that_is_no_failure_is_one_of_a_released_contract():
    sources = "".join(path.read_text() for path in Path(contracts.__file__).parent.glob("*.vy"))
    earlier = {
        "perps: no order waits",
        "perps: the price is yet to come",
        "escrow: deposit is lost",
        "escrow: not late",
        "vault: still waiting",
        "vault: not about this exit",
    }
    reasons = {*NEEDLESS, *(wait for kind in KINDS.values() for wait in kind.waits)}
    assert {reason for reason in reasons if f'{reason}"' not in sources} == earlier
