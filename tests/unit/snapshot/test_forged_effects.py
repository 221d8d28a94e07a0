"""Exact cases of which logged effects are forged, and of how long their receivers are blocked."""

from dataclasses import replace

import pytest

from keeper.chain.index.table import FOLDING
from keeper.contracts.records.events import GIVEN_TOPIC
from keeper.contracts.records.vault import FINISHED_TOPIC, QUEUED_TOPIC, STOPPED_TOPIC
from keeper.network.epoch.member import rules
from keeper.snapshot import forgery
from keeper.snapshot.committee.rotation import rotation_in
from keeper.snapshot.forgery import Forgery, SealEffect
from tests.simulation.margin.breaker_model import BreakerEnv
from tests.support.models.clearing import A, B, ClearingEnv, address, trader
from tests.support.models.logged_context import DAY, EPOCH, HOUR, NOW, context, log, padded
from tests.support.models.orders import CURRENT, USER

THIEF, VICTIM, TOKEN = trader(0), trader(1), address(A, "USDC")
EFFECT = SealEffect(A, address(A, "Vault"), padded(1), THIEF, EPOCH, VICTIM, TOKEN, 70)


def given(leaf=1, token=TOKEN, amount=70, contract="Vault"):
    return log(A, contract, (GIVEN_TOPIC, leaf, THIEF), EPOCH, VICTIM, token, amount)


def queued(leaf=1):
    return log(A, "Vault", (QUEUED_TOPIC, leaf, VICTIM), TOKEN, 70, NOW)


def advance(*logs, blocked=None, legitimate=(), waiting=(), **options):
    state = Forgery(recipients=blocked or {}, queued=waiting)
    return forgery.advance(state, CURRENT, context(*logs).tables, legitimate, NOW, **options)


@pytest.mark.parametrize(
    ("contract", "options", "is_forged"),
    [
        ("Vault", {"legitimate": [padded(2)]}, True),
        ("Vault", {"legitimate": [padded(1)]}, False),
        ("Vault", {"replaying": [A]}, False),
        ("Perps", {"replaying": [B]}, True),
        ("Escrow", {}, True),
        ("Standby", {}, False),
    ],
)
def test_a_sealed_leaf_that_no_view_made_is_forged(contract, options, is_forged):
    others = [log(A, name, (FINISHED_TOPIC, 9)) for name in ("Vault", "Perps", "Escrow")]
    found = advance(given(contract=contract), *others, **options)
    assert found.new_effects == (replace(EFFECT, contract=address(A, contract)),) * is_forged
    assert found.is_new_at(A, address(A, contract)) is is_forged
    assert not found.is_new_at(A, b"")
    assert not found.is_new_at(B, address(A, contract))


@pytest.mark.parametrize(
    ("logs", "left", "after"),
    [
        ([], -1, 0),
        ([], 0, 0),
        ([], 1, 1),
        ([given()], 1, HOUR),
        ([given()], DAY, DAY),
        ([given(token=0)], DAY, 7 * DAY),
    ],
)
def test_tokens_block_releases_for_an_hour_and_a_credit_for_a_week(logs, left, after):
    assert advance(*logs, blocked={THIEF: NOW + left}).recipients == (
        {THIEF: NOW + after} if after else {}
    )


@pytest.mark.parametrize(
    ("left", "is_recent"),
    [
        (-1, False),
        (0, False),
        (1, True),
        (HOUR, True),
        (HOUR + 1, False),
        (7 * DAY - HOUR, False),
        (7 * DAY - HOUR + 1, True),
    ],
)
def test_a_forgery_is_recent_in_the_first_and_last_hour_of_its_block(left, is_recent):
    assert Forgery(recipients={THIEF: NOW + left}).is_recent(THIEF, NOW) is is_recent


def test_the_longest_blocks_keep_their_places(monkeypatch):
    monkeypatch.setattr(forgery, "MAX_RECIPIENTS", 2)
    blocked = {b"a": NOW + 1, b"\xff" * 32: NOW + HOUR, b"c": NOW + DAY}
    assert advance(given(), blocked=blocked).recipients.keys() == {b"c", THIEF}


@pytest.mark.parametrize(
    ("topic", "leaf", "waits", "arrives"),
    [
        (FINISHED_TOPIC, 2, True, False),
        (FINISHED_TOPIC, 1, False, True),
        (STOPPED_TOPIC, 1, False, False),
    ],
)
def test_a_queued_transfer_is_followed_until_it_is_paid_or_stopped(topic, leaf, waits, arrives):
    encoded = advance(given(), queued(), given(3)).encode_queued()
    state = forgery.forgery_in({forgery.QUEUED_KEY: encoded})
    logs = queued(), log(A, "Vault", (topic, leaf))
    found = advance(*logs, waiting=state.queued)
    assert (found.queued, found.new_effects) == ((EFFECT,) * waits, (EFFECT,) * arrives)
    assert found.has_arrived(EFFECT, context(*logs).tables[A]) is arrives
    assert forgery.advance(state, CURRENT, {}, (), NOW).queued == (EFFECT,)


def test_each_tokens_largest_queued_transfers_keep_their_places(monkeypatch):
    monkeypatch.setattr(forgery, "MAX_QUEUED", 3)
    transfers = [(TOKEN, 70), (TOKEN, 90), (TOKEN, 80), (USER, 1), (USER, 2)]
    logs = [given(leaf, *transfer) for leaf, transfer in enumerate(transfers)]
    found = advance(*logs, *map(queued, range(5)))
    assert [effect.amount for effect in found.queued] == [90, 2, 80]


def test_the_newest_unspent_leaves_are_remembered_once(monkeypatch):
    monkeypatch.setattr(forgery, "MAX_UNSPENT", 3)
    states = {}
    for leaves in ([b"a", b"b", b"c"], [], [b"d", b"a"]):
        states = {forgery.UNSPENT_KEY: forgery.with_unspent(states, leaves)}
    assert forgery.unspent_in(states) == (b"d", b"a", b"b")


@pytest.mark.parametrize(("contract", "stolen"), [("Intents", (1,)), ("Standby", ())])
def test_a_forgotten_leaf_that_needs_votes_revokes_no_key(contract, stolen):
    env = ClearingEnv(rules=rules(), network=CURRENT)
    env.chains[A].table = FOLDING
    env.view()
    event = "Given(bytes32,bytes32,uint32,bytes32,address,uint256)", [b"\1" * 32, bytes(32)]
    env.chains[A].log(contract, *event, ["uint256"] * 4, 1, 0, 0, 0)
    assert rotation_in(env.view().state.rules).stolen == stolen


def test_a_leaf_that_a_cursed_chain_repeats_revokes_no_key():
    env = BreakerEnv(rules=rules(), network=CURRENT)
    env.chains[A].table = FOLDING
    reverted = env.view().cut[A].head
    env.forged, env.forgers = (replace(reverted, hash=b"\x66" * 32),), 2
    env.view()
    env.forged, env.forgers = (), 0
    event = "Given(bytes32,bytes32,uint32,bytes32,address,uint256)", [b"\1" * 32, bytes(32)]
    env.chains[A].log("Intents", *event, ["uint256"] * 4, 1, 0, 0, 0)
    assert rotation_in(env.view().state.rules).stolen == ()
