"""With thousands of open decisions, a keeper's work follows the changes and the blocks."""

from collections import Counter
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from keeper.chain.index.table import EMPTY_TABLE
from keeper.common.hashing import keccak
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.contracts.leaves import AWARD_WITH_PRICE_LEAF
from keeper.network.duties.authorization import Authorizations
from keeper.network.duties.awards import AwardRunner
from keeper.network.duties.relayer import DecisionRelayer
from keeper.snapshot.archive import Archive
from keeper.snapshot.committee.rotation import Rotation
from keeper.snapshot.competition.award import AwardRule
from keeper.snapshot.competition.state import AwardState, OpenAward
from keeper.snapshot.competition.tasks.task import LiquidationTask, Target
from keeper.snapshot.decisions import Decision
from keeper.snapshot.derive import genesis
from keeper.snapshot.seals import SealedView
from keeper.transactions.request import Status, TaskOutcome
from tests.support.chains.leaf_logs import LeafLogs
from tests.support.consensus.memory_log import MemoryLog
from tests.support.models.snapshots import CHAIN, SPEC, VAULT, setting

HALTED, ME, WINNER = CHAIN + 1, b"m" * 20, b"w" * 20
VENUE = replace(SPEC.chains[0], contracts=(("Awards", VAULT), ("Vault", VAULT)))
NETWORK = replace(SPEC, chains=(VENUE, replace(VENUE, id=HALTED)))
VOTES = (1, 1, b"r" * 32, 0, b"p" * 32, 5, b"b" * 32, 1, [(b"1" * 32, b"2" * 32)])


class Keeper(Archive):
    """An archive that counts its lookups, and an executor for which one chain never answers."""

    def __init__(self, decisions):
        super().__init__(Store(":memory:"))
        first = genesis(setting((AwardRule(),)))
        state = replace(first.state, outstanding=tuple(decisions))
        header = replace(first.header, view=1, book_hash=state.hash())
        self.snapshot = replace(first, header=header, state=state, decisions=tuple(decisions))
        self.add(keccak(b"view"), self.snapshot, 1)
        self.add_seal(1, (1, 2, 3), 0)
        self.lookups, self.sent = 0, Counter()
        self.watchers = {chain: LeafLogs(chain) for chain in (CHAIN, HALTED)}
        self.proofs = Authorizations(NETWORK, self, MemoryLog(), {}, self)

    def sealed_in(self, leaf, from_view=0):
        self.lookups += 1
        return super().sealed_in(leaf, from_view)

    async def submit(self, request, *, wait_for_finality):
        self.sent[request.chain] += 1
        await trio.sleep(10**6 if request.chain == HALTED else 1)
        return TaskOutcome(request.key, Status.SUCCEEDED, transaction=b"1")

    async def wait(self, key):
        await trio.sleep_forever()

    def relayer(self, me, size):
        relayer = DecisionRelayer(
            NETWORK, self.proofs, self, me, size, Metrics(), trio.current_time,
            watchers=self.watchers,
        )  # fmt: skip
        relayer.on_final(self.snapshot)
        return relayer


def void(number, chain=CHAIN):
    leaf = bytes(4) + keccak(number.to_bytes(4) + chain.to_bytes(8))[4:]  # member 0 goes first
    return Decision("Attestation", chain, VAULT, leaf, leaf, (leaf,), expiry=10**6)


async def run_for(seconds, component):
    with trio.move_on_after(seconds):
        await component.run()


@pytest.mark.slow
async def test_decisions_that_others_have_executed_cost_no_lookup_until_a_reorg(autojump_clock):
    decisions = [void(number) for number in range(1_000)]
    keeper = Keeper(decisions)
    relayer, chain = keeper.relayer(me=1, size=4), keeper.watchers[CHAIN]
    for decision in decisions[1:]:
        chain.use(VAULT, decision.leaf)
    await run_for(960, relayer)
    assert (keeper.sent, keeper.lookups) == ({CHAIN: 1}, 1)
    assert chain.requests <= 30
    chain.reorganize()
    await run_for(305, relayer)
    assert keeper.sent[CHAIN] > 16


async def test_a_halted_chain_delays_no_decision_of_another(autojump_clock):
    keeper = Keeper([*(void(number, HALTED) for number in range(1_000)), *map(void, range(32))])
    await run_for(1.5, keeper.relayer(me=0, size=4))
    assert keeper.sent == {HALTED: 16, CHAIN: 32}
    assert keeper.lookups == 48


@pytest.mark.slow
async def test_a_backlog_that_awaits_finality_does_not_delay_a_takeover(autojump_clock):
    *executed, new = (void(number) for number in range(1_001))
    keeper = Keeper([*executed, new])
    keeper.snapshot = replace(
        keeper.snapshot, state=replace(keeper.snapshot.state, outstanding=tuple(executed))
    )
    relayer = keeper.relayer(me=1, size=4)
    for decision in executed:
        keeper.watchers[CHAIN].use(VAULT, decision.leaf)
    await run_for(60, relayer)
    state = replace(keeper.snapshot.state, outstanding=(*executed, new))
    relayer.on_final(replace(keeper.snapshot, state=state))
    await run_for(4.5, relayer)
    assert keeper.sent == {CHAIN: 1}


@pytest.mark.parametrize(("block_s", "takes_over_s"), [(1, 4), (12, 24), (10**6, 32)])
async def test_a_turn_lasts_two_blocks_unless_the_chain_makes_none(
    autojump_clock, block_s, takes_over_s
):
    keeper = Keeper([void(1)])
    keeper.watchers[CHAIN].block_s = block_s
    relayer = keeper.relayer(me=1, size=4)
    await run_for(takes_over_s - 0.5, relayer)
    assert not keeper.sent
    await run_for(1, relayer)
    assert keeper.sent == {CHAIN: 1}


def award(number, chain, ranks):
    task_id = keccak(number.to_bytes(4) + chain.to_bytes(8))
    task = LiquidationTask(task_id, Target(chain, bytes(32), VAULT, bytes(32)), *[1] * 6)
    blank = {"bytes32": bytes(32), "address": bytes(20), "address[]": ranks}
    fields = tuple(blank.get(kind, 0) for kind in AWARD_WITH_PRICE_LEAF.types)
    decision = Decision("Award", chain, VAULT, task_id, task_id, fields, expiry=80)
    return OpenAward(task, task_id, ranks, 1, 1, 2, 10, 4, 16, 76), decision


@pytest.mark.slow
async def test_a_runner_up_simulates_only_the_awards_that_no_log_shows_as_executed(autojump_clock):
    halted = [award(number, HALTED, (ME, WINNER)) for number in range(100)]
    ranked = [award(number, CHAIN, (WINNER, ME)) for number in range(1_000)]
    awards, decisions = zip(*halted, *ranked, strict=True)
    keeper = Keeper(decisions)
    voted = SealedView(NETWORK.id, keeper.get(1), VOTES)
    keeper.proofs.view_with_votes = lambda *_: voted
    runner = AwardRunner(
        NETWORK, keeper.proofs, keeper, keeper.watchers, ME, Metrics(), AsyncMock(), AsyncMock()
    )
    runner.on_state(AwardState(awards=awards))
    for executed, _ in ranked[3:]:
        keeper.watchers[CHAIN].use(VAULT, executed.leaf)
    await run_for(14, runner)
    assert keeper.sent == {HALTED: 16, CHAIN: 3}
    assert keeper.watchers[CHAIN].requests == 1


async def test_a_member_without_the_seal_learns_that_another_has_relayed(autojump_clock):
    keeper = Keeper([decision := void(0)])
    keeper.sealed_in = lambda *_: None
    relayer = keeper.relayer(me=0, size=4)
    await run_for(10, relayer)
    assert "no seal" in next(relayer.pending()).cause
    keeper.watchers[CHAIN].use(VAULT, decision.leaf)
    await run_for(40, relayer)
    assert not list(relayer.pending())


async def test_a_restarted_member_finds_a_decision_that_was_relayed_long_before(autojump_clock):
    keeper = Keeper([decision := void(0)])
    keeper.sealed_in, keeper.snapshot = lambda *_: None, replace(keeper.snapshot, decisions=())
    chain = keeper.watchers[CHAIN]
    chain.index.newest = SimpleNamespace(number=chain.head.number - 1, table=EMPTY_TABLE)
    chain.use(VAULT, decision.leaf)
    await trio.sleep(600)
    await run_for(10, relayer := keeper.relayer(me=0, size=4))
    assert not list(relayer.pending())


@pytest.mark.parametrize("is_inherited", [False, True])
async def test_an_inherited_decision_without_a_seal_goes_with_votes(autojump_clock, is_inherited):
    keeper = Keeper([void(0)])
    keeper.proofs.view_with_votes = lambda *_: SealedView(NETWORK.id, keeper.get(1), VOTES)
    keeper.sealed_in = lambda *_: None
    if is_inherited:
        header = replace(keeper.snapshot.header, view=2)
        keeper.snapshot = replace(keeper.snapshot, header=header, decisions=())
    await run_for(5, keeper.relayer(me=0, size=4))
    assert keeper.sent[CHAIN] == is_inherited


async def test_a_stolen_keys_decisions_go_with_votes_before_its_revocation_is_final():
    keeper = Keeper([decision := void(0)])
    keeper.proofs.view_with_votes = lambda *_: "the votes"
    epoch, state = keeper.snapshot.header.epoch, keeper.snapshot.state
    for stolen in ((), (epoch,)):
        rules = {**state.rules, "committee": Rotation(epoch, 0, stolen=stolen).encode()}
        keeper.snapshot = replace(keeper.snapshot, state=replace(state, rules=rules))
        keeper.relayer(me=0, size=4)
        assert (keeper.proofs.view_for_decision(decision) == "the votes") is bool(stolen)


async def test_a_winner_executes_its_award_with_votes(autojump_clock):
    won, decision = award(0, CHAIN, (ME, WINNER))
    keeper = Keeper([decision])
    keeper.proofs.view_with_votes = lambda *_: SealedView(NETWORK.id, keeper.get(1), VOTES)
    runner = AwardRunner(
        NETWORK, keeper.proofs, keeper, keeper.watchers, ME, Metrics(), AsyncMock(), AsyncMock()
    )
    runner.on_state(AwardState(awards=(won,)))
    await run_for(5, runner)
    assert keeper.sent == {CHAIN: 1}
