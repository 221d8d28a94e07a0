"""The inputs of the decision rules, and the outstanding decisions in the agreed state."""

import struct
from dataclasses import astuple, replace

import pytest
from eth_abi.exceptions import EncodingError

from keeper.chain.index.table import IndexedLog, initial_table
from keeper.common.hashing import abi_encode, keccak
from keeper.contracts.leaves import REVOCATION_LEAF
from keeper.contracts.records.committee import EPOCH_EXPIRES
from keeper.contracts.records.events import GIVEN_TOPIC, LEAF_USED_TOPIC
from keeper.margin.breaker import BreakerLevel, RestrictedAction
from keeper.margin.cover import PoolCover
from keeper.settings.rules import RULE_SET
from keeper.snapshot import forgery
from keeper.snapshot.committee import governance
from keeper.snapshot.decisions import (
    MAX_NONCE,
    AgreedPrice,
    AttachedObservation,
    CutBlock,
    Decision,
    DecisionRule,
)
from keeper.snapshot.derive import MAX_DECISIONS, derive, genesis
from keeper.snapshot.header import Totals, cut_bytes
from keeper.snapshot.outstanding import REPEAT_VIEWS
from keeper.snapshot.state import has_hash
from keeper.snapshot.types import NO_BOOK, MissingInputs
from tests.support.models.snapshots import (
    CHAIN,
    FIRST_SPEC,
    GENESIS_MS,
    MEMBERS,
    USDC,
    VAULT,
    MemoryTables,
    balance_log,
    body,
    setting,
)

COMMITTEE, BREAKER = b"\7" * 20, b"\6" * 20
NETWORK = replace(
    FIRST_SPEC,
    chains=(
        replace(
            FIRST_SPEC.chains[0],
            contracts=(("Breaker", BREAKER), ("Committee", COMMITTEE), ("Vault", VAULT)),
        ),
    ),
)
"""Its contracts count blocks."""


class ScriptedViews(DecisionRule):
    """Derives views with itself as the only rule, which decides or raises what it is given."""

    name = "scripted"

    def __init__(self, **changes):
        self.setting, self.tables = (
            replace(setting((self,)), network=NETWORK, **changes),
            MemoryTables(),
        )
        self.snapshot = genesis(self.setting)

    def derive(self, context, state):
        self.context = context
        if isinstance(self.result, Exception):
            raise self.result
        return state, tuple(self.result)

    def view(self, result=(), logs=(), number=None, approved=()):
        self.result, number = result, number or self.snapshot.header.view + 1
        seen = body(number, [self.tables.add(len(self.tables.blocks), logs)])
        seen = replace(seen, approvals=approved)
        observed = [AttachedObservation(*member, seen) for member in enumerate(MEMBERS)]
        self.snapshot, _ = derive(
            self.setting, self.tables, self.snapshot, number, number, observed, {}
        )
        return self.snapshot


def decision(number, expiry=0):
    return Decision("Echo", CHAIN, VAULT, number.to_bytes(2), number.to_bytes(32), (), expiry)


@pytest.fixture
def views():
    return ScriptedViews()


def test_a_network_starts_empty_and_can_agree_on_block_zero(views):
    header = views.snapshot.header
    assert (header.view, header.tick, header.totals) == (0, 0, Totals(0, 0, 0, 0))
    assert views.view(number=7).cut[CHAIN].number == 0
    assert (views.context.now_ms, views.context.decided) == (GENESIS_MS + 3_500, 0)


def test_only_a_used_decision_counts_as_executed_and_only_once():
    views, (used, expired, waiting) = ScriptedViews(), (decision(1), decision(2, 1), decision(3, 9))
    views.view([used, expired, waiting])
    views.view()
    views.view(logs=[IndexedLog(VAULT, (LEAF_USED_TOPIC, used.leaf), bytes(32))])
    assert (views.context.executed, views.context.outstanding) == ((used,), (waiting,))
    views.view()
    assert views.context.executed == ()


@pytest.mark.parametrize(
    ("epoch", "key_end", "expiries"),
    [(1, 50, [0, 48, 50]), (2, 50, [49, 48, 49]), (2, None, [0, 48, 50])],
)
def test_decisions_of_an_earlier_epoch_expire_with_its_key(epoch, key_end, expiries, views):
    views.view([decision(1), decision(2, 48), decision(3, 50)])
    views.setting = replace(views.setting, epoch=epoch)
    logs = (
        [IndexedLog(COMMITTEE, (EPOCH_EXPIRES, (1).to_bytes(32)), key_end.to_bytes(32))]
        if key_end
        else []
    )
    assert [kept.expiry for kept in views.view(logs=logs).state.outstanding] == expiries


@pytest.mark.parametrize(("epoch", "decided"), [(1, 0), (2, 1)])
def test_only_the_next_epoch_decides_after_an_epochs_last_snapshot(epoch, decided, views):
    last = views.view()
    views.setting = replace(views.setting, epoch=epoch, is_last=lambda state: True)
    following = views.view([decision(1)])
    assert (len(following.decisions), following.header.previous) == (decided, last.header.hash())


@pytest.mark.parametrize("free", [0, 1, 2])
def test_repeated_decisions_take_only_the_places_that_new_ones_leave(free, views):
    views.view()
    views.view(
        [
            views.context.decide(REVOCATION_LEAF, CHAIN, COMMITTEE, bytes([epoch]), (epoch,), 0)
            for epoch in range(3)
        ]
    )
    full = views.view(map(decision, range(MAX_DECISIONS - free)), number=REPEAT_VIEWS)
    assert sum(made.kind == "Revocation" for made in full.decisions) == free


def test_too_many_decisions_in_one_view_are_never_proposed():
    with pytest.raises(AssertionError, match="more decisions"):
        ScriptedViews().view(map(decision, range(MAX_DECISIONS + 1)))


def test_the_decisions_in_flight_are_bounded(monkeypatch):
    monkeypatch.setattr("keeper.snapshot.derive.MAX_OUTSTANDING", 4_096)
    views = ScriptedViews()
    state = replace(views.snapshot.state, outstanding=(decision(0),) * 4_095)
    views.snapshot = replace(views.snapshot, state=state)
    views.view([decision(1)])
    with pytest.raises(AssertionError, match="more decisions"):
        views.view([decision(2)])


@pytest.mark.parametrize("error", [MemoryError, RecursionError])
def test_a_failure_of_the_machine_stops_the_view(error):
    with pytest.raises(error):
        ScriptedViews().view(error())


@pytest.mark.parametrize(("complete_after", "is_missing"), [(-1, False), (0, False), (1, True)])
def test_a_table_that_was_pruned_past_the_parents_cut_is_missing(complete_after, is_missing, views):
    parent = views.view()
    block_hash, table = views.tables.blocks[0]
    views.tables.blocks[0] = block_hash, replace(table, complete_after=complete_after)
    assert (
        isinstance(derive(views.setting, views.tables, parent, 2, 2, [], {}), MissingInputs)
        == is_missing
    )


def test_only_the_agreed_parts_of_a_snapshot_are_compared_and_printed():
    derived = ScriptedViews().view(ValueError("broken"))
    assert derived.failures == ("rule scripted raised ValueError: broken",)
    fetched = replace(derived, book=NO_BOOK, cache=None, failures=())
    assert (fetched, repr(fetched)) == (derived, repr(derived))


def test_a_view_without_changes_evaluates_and_hashes_no_account_again(views):
    first, second = views.view(logs=[balance_log(keccak(b"alice"), 10**9)]), views.view()
    assert second.book.columns is first.book.columns
    assert second.cache.accounts is first.cache.accounts


def test_a_state_names_its_rule_set_and_is_hashed_in_chunks():
    state = ScriptedViews().view().state
    raw = state.encode()
    assert (state.rule_set, state.hash()) == (RULE_SET, state.chunks().id)
    assert [has_hash(raw, digest) for digest in (bytes(32), state.hash(), b"\xff" * 32)] == [
        False,
        True,
        False,
    ]


def test_a_block_of_the_cut_has_the_layout_that_the_vault_reads():
    block = CutBlock(1, 2, b"h" * 32, b"r" * 32, 3)
    assert cut_bytes((block,)) == struct.pack(">QQ32s32sQ", *astuple(block))


@pytest.mark.parametrize(
    ("price", "stopped", "is_disputed"),
    [
        (AgreedPrice(USDC, 1, False), None, False),
        (AgreedPrice(USDC, 1, False, in_doubt=True), None, True),
        (AgreedPrice(USDC, 1, True, in_doubt=True), None, False),
        (AgreedPrice(USDC, 1, False), RestrictedAction.WITHDRAW, True),
        (AgreedPrice(USDC, 1, False), RestrictedAction.OPEN, False),
        (AgreedPrice(USDC, 1, True), RestrictedAction.WITHDRAW, False),
        (None, RestrictedAction.WITHDRAW, False),
    ],
)
def test_a_fresh_price_is_disputed_if_it_is_in_doubt_or_stops_withdrawals(
    price, stopped, is_disputed, views
):
    views.view()
    tripped = {} if stopped is None else {CHAIN: {(USDC, stopped): BreakerLevel.STOP}}
    context = replace(views.context, prices={USDC: price} if price else {}, tripped=tripped)
    assert context.is_disputed(USDC) == is_disputed


@pytest.mark.parametrize(
    ("covers", "pays"),
    [({}, True), ({CHAIN: PoolCover(0, 0)}, True), ({CHAIN: PoolCover(-1, 0, 500_000)}, False)],
)
def test_a_pool_pays_unless_its_cover_says_otherwise(covers, pays, views):
    views.view()
    assert replace(views.context, covers=covers).pool_pays(CHAIN) == pays


@pytest.mark.parametrize(("ticks_early", "is_adopted"), [(1, False), (0, True)])
def test_a_proposal_applies_from_the_first_tick_after_three_days(ticks_early, is_adopted, views):
    initial = views.setting.parameters
    proposed = replace(initial, competition=replace(initial.competition, lock_minimum=11 * 10**6))
    data = abi_encode(["uint64", "bytes"], [GENESIS_MS // 1000, proposed.encode()])
    views.view(
        logs=[IndexedLog(BREAKER, (governance.PROPOSED_TOPIC,), data)],
        number=2 * 3 * 86_400 - ticks_early,
        approved=(governance.digest_of_proposal(GENESIS_MS // 1000, proposed.encode()),),
    )
    assert views.context.parameters == (proposed if is_adopted else initial)


@pytest.mark.parametrize(("tick", "second"), [(3, 1), (4, 2)])
def test_a_forged_credit_blocks_releases_for_a_week_from_the_views_second(tick, second):
    views, thief = ScriptedViews(), keccak(b"thief")
    views.tables.blocks[0] = bytes(32), initial_table(folds=True)  # as for contracts with `Given`
    views.view(
        logs=[IndexedLog(VAULT, (GIVEN_TOPIC, decision(1).leaf, thief), bytes(128))], number=tick
    )
    assert views.context.forgery.recipients == {thief: GENESIS_MS // 1000 + second + 7 * 86_400}


def test_expired_leaves_that_contracts_still_accept_are_remembered(views):
    views.view([replace(decision(1, 1), kind="Stop"), decision(2, 1)])
    views.view()
    states = views.view().state.rules
    assert forgery.unspent_in(states) == (decision(1).leaf,)


def test_the_rules_run_once_in_a_view_whose_engines_agree():
    # A second run would find the iterator exhausted.
    assert ScriptedViews().view(iter([decision(1)])).decisions == (decision(1),)


@pytest.mark.parametrize(
    ("changes", "chains"), [({}, [CHAIN]), ({"cut": {}}, []), ({"tables": {}}, [])]
)
def test_rules_read_only_chains_with_an_agreed_block_and_its_table(changes, chains, views):
    views.view()
    assert [spec.id for spec, _ in replace(views.context, **changes).chains_at_cut()] == chains


def test_a_members_own_engine_check_is_no_part_of_the_epochs_constants():
    sound, faulty = setting(), setting()
    faulty.audit.mismatch = "the engines differ"
    assert (faulty, repr(faulty)) == (sound, repr(sound))


def test_the_highest_nonce_is_the_last_that_a_contract_can_be_sent():
    assert int.from_bytes(abi_encode(["uint64"], [MAX_NONCE])) == MAX_NONCE
    with pytest.raises(EncodingError):
        abi_encode(["uint64"], [MAX_NONCE + 1])
