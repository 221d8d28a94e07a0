"""Exact cases of each step of a rotation. Keepers have numbers, and 11 to 14 are the members."""

from dataclasses import replace

import pytest

from keeper.chain.bitcoin.ledger import COINS_TOPIC, VAULT_KEY_TOPIC, VaultUtxo
from keeper.chain.bitcoin.transactions import Outpoint
from keeper.chain.index.observation import NextKey, ObservationBody
from keeper.contracts.records.bonds import PEER_TOPIC, BondStatus
from keeper.contracts.records.committee import CHANGE_PROPOSED, EPOCH_INSTALLED, KEY_REVOKED
from keeper.settings.network import ChainSpec
from keeper.snapshot.committee import rotation
from keeper.snapshot.committee.approvals import Approvals
from keeper.snapshot.committee.rotation import CommitteeRule, Rotation
from keeper.snapshot.committee.selection import next_members
from keeper.snapshot.decisions import AttachedObservation
from keeper.snapshot.forgery import Forgery, SealEffect
from keeper.snapshot.state import EMPTY_STATE
from p2p.identity import PREFIX
from p2p.types import Member
from tests.support.models import logged_context
from tests.support.models.clearing import (
    UNIT,
    USD,
    A,
    B,
    address,
)
from tests.support.models.logged_context import (
    BLOCK,
    DAY,
    EPOCH,
    MEMBERS,
    NOW,
    WEI,
    bond,
    decision,
    log,
    padded,
    tuned,
)
from tests.support.models.orders import CURRENT

TICK, OLD, STAKE = 2 * BLOCK, [11, 12, 13, 14], 100 * USD * WEI
LEDGER = ChainSpec(2, (("Vault", address(2, "Vault")),), ledger="bitcoin")
WITH_LEDGER = replace(CURRENT, chains=(LEDGER, *CURRENT.chains))


def keeper(number):
    return bytes([number]) * 20


def seated(*numbers):
    return tuple(Member(keeper(number), PREFIX + padded(number)) for number in numbers)


def posted(stakes, leaving=()):
    for number, stake in (dict.fromkeys(OLD, STAKE) | stakes).items():
        yield bond(
            keeper(number), stake, BondStatus.LEAVING if number in leaving else BondStatus.ACTIVE
        )
        yield log(A, "Bonds", (PEER_TOPIC, keeper(number)), 32, 38, PREFIX + padded(number))


def context(*logs, **view):
    """Return a view in which the keepers up to number 29 are on the list of members."""
    listed = Approvals(tuple(map(keeper, range(30))))
    return logged_context.context(*logs, approvals=listed, **view)


def observed(name, values):
    return tuple(
        AttachedObservation(index, MEMBERS[index], ObservationBody(TICK, **{name: value}))
        for index, value in enumerate(values)
    )


def derive(state, *logs, **view):
    encoded, decisions = CommitteeRule().derive(context(*logs, **view), state.encode())
    return rotation.decode(encoded), decisions


IDLE = Rotation(EPOCH, 0)
CEREMONY = replace(IDLE, selected=seated(*OLD, 21, 22), begins=TICK)
CONFIG = CEREMONY.next_committee(CURRENT).config


@pytest.mark.parametrize(
    ("stakes", "seats", "options", "expected"),
    [
        ({21: STAKE // 3}, 9, {}, [*OLD, 21]),
        ({30: 100 * STAKE}, 9, {}, []),
        ({30: STAKE}, 9, {"selected": seated(30)}, []),
        ({21: STAKE, 22: STAKE + 1}, 9, {}, [*OLD, 22]),  # six members tolerate only one fault
        ({21: STAKE, 22: STAKE + 1}, 9, {"selected": seated(21)}, [*OLD, 21]),
        ({1: STAKE}, 4, {}, []),
        ({1: STAKE + 1}, 4, {}, [1, 11, 12, 13]),
        ({}, 4, {"renew": True}, OLD),
        ({11: 10 * USD * WEI, 21: STAKE}, 9, {}, [*OLD, 21]),  # any seat needs the smallest lock
        ({11: 10 * USD * WEI - 1, 21: STAKE}, 9, {}, [12, 13, 14, 21]),
        ({11: 1, 12: 2, 21: STAKE, 22: STAKE}, 9, {}, [12, 13, 14, 21]),
        ({11: 1, 12: 2, 21: STAKE}, 9, {"selected": seated(11)}, [11, 13, 14, 21]),
    ],
)
def test_the_largest_bonds_get_the_seats_that_can_change_safely(stakes, seats, options, expected):
    view = context(*posted(stakes), parameters=tuned("rotation", seats=seats))
    assert next_members(view, frozenset(), **options) == seated(*expected)


@pytest.mark.parametrize(("barred", "expected"), [(30, [12, 13, 14, 21]), (12, [11, 13, 14, 21])])
def test_the_larger_of_two_leaving_members_stays_for_the_quorum(barred, expected):
    view = context(*posted({12: STAKE + 1, 21: STAKE}, leaving=[11, 12]))
    assert next_members(view, frozenset([keeper(barred)])) == seated(*expected)


@pytest.mark.parametrize(
    ("changes", "begins"),
    [
        ({"since": TICK - 59}, 0),
        ({"since": TICK - 60}, TICK + 20),
        ({"since": TICK, "stolen": (EPOCH,)}, TICK + 20),
        ({"excluded": ((keeper(21), TICK + 1),)}, 0),
        ({"excluded": ((keeper(21), TICK),)}, TICK + 20),
        ({"excluded": ((keeper(21), TICK - 1),)}, TICK + 20),
        ({"selected": seated(*OLD, 22), "begins": TICK + 1}, TICK + 1),
    ],
)
def test_a_ceremony_is_set_20_ticks_ahead_once_the_epoch_has_had_60(changes, begins):
    state, _ = derive(replace(IDLE, **changes), *posted({21: STAKE}))
    expected = seated(*OLD, 21) if begins else ()
    assert (state.begins, state.selected) == (begins, expected)


@pytest.mark.parametrize(
    ("key", "deposited", "age", "waits"),
    [
        (5, 0, 7 * DAY - 1, True),
        (5, 0, 7 * DAY, False),
        (5, 0, 8 * DAY, False),
        (5, 1, DAY, False),
        (4, 0, DAY, False),
        (6, 0, DAY, False),
    ],
)
def test_a_rotation_waits_a_week_for_coins_under_the_previous_key(key, deposited, age, waits):
    coin = VaultUtxo(Outpoint(bytes(32), 0), UNIT, padded(key), padded(1), NOW - age + deposited)
    logs = (
        log(2, "Vault", (COINS_TOPIC, 1), coin.encode()),
        log(2, "Vault", [VAULT_KEY_TOPIC], 6, EPOCH),
        log(A, "Committee", (EPOCH_INSTALLED, EPOCH - 1), 5),
    )
    state, _ = derive(
        Rotation(EPOCH, TICK - 2 * age + 1),
        *logs,
        *posted({21: STAKE}),
        network=WITH_LEDGER,
    )
    assert bool(state.selected) != waits


@pytest.mark.parametrize(
    ("keys", "config", "agreed"),
    [
        ([7, 7], CONFIG, 7),
        ([7, 8], CONFIG, 0),
        ([0, 0, 1, 1], CONFIG, 1),
        ([7, 7], b"", 0),
        ([7, 7], b"\xff" * 32, 0),
    ],
)
def test_two_members_must_report_the_same_key_for_the_selected_committee(keys, config, agreed):
    reports = [*(NextKey(config, key) for key in keys), None][:4]
    state, _ = derive(CEREMONY, observed=observed("next_key", reports), tick=TICK + 239)
    assert state == replace(CEREMONY, group_key=agreed)


@pytest.mark.parametrize(
    ("absent", "config", "blamed"),
    [
        ([[22]], CONFIG, [22]),
        ([[14]], CONFIG, [21]),
        ([[30]] * 2, CONFIG, [21]),
        ([[14]] * 2, b"", [21]),
        ([[14]] * 2, b"\xff" * 32, [21]),
        ([[11]] * 2, CONFIG, [11]),
        ([[11, 14, 22]] * 2, CONFIG, [14, 22]),  # 11 takes part in consensus
    ],
)
def test_a_ceremony_ends_after_240_ticks_and_bars_the_absent_for_2400(absent, config, blamed):
    reports = [*(NextKey(config, 0, tuple(map(keeper, numbers))) for numbers in absent), None]
    state, _ = derive(CEREMONY, observed=observed("next_key", reports), tick=TICK + 240)
    assert state == replace(
        IDLE, excluded=tuple((keeper(number), TICK + 2_640) for number in blamed)
    )


def test_the_longest_exclusions_keep_their_places(monkeypatch):
    monkeypatch.setattr(rotation, "MAX_EXCLUDED", 1)
    excluded = (keeper(1), TICK), (keeper(30), TICK + 2_700)
    state, _ = derive(replace(CEREMONY, excluded=excluded), tick=TICK + 300)
    assert state.excluded == ((keeper(21), TICK + 2_700),)


@pytest.mark.parametrize(
    ("proposed", "view", "chains"),
    [
        (6, {}, [A, B]),
        (8, {}, [A, B]),
        (7, {}, [B]),
        (6, {"times": {B: NOW}}, [B]),
        (6, {"network": WITH_LEDGER}, [A, B]),
        (
            6,
            {
                "outstanding": (
                    decision("CommitteeChange", A),
                    decision("Award", B),
                    decision("Credit", B),
                )
            },
            [B],
        ),
    ],
)
def test_the_agreed_key_goes_to_each_chain_that_lacks_it(proposed, view, chains):
    pending = log(A, "Committee", (CHANGE_PROPOSED, 8), proposed, 0, 0, 0)
    state = replace(CEREMONY, epoch=7, group_key=7)
    _, decisions = derive(state, pending, epoch=7, **view)
    assert state.next_committee(CURRENT).epoch == 8
    assert [sent.key for sent in decisions] == [chain.to_bytes(8) for chain in chains]
    assert {(*sent.fields[:2], sent.fields[-1].to_bytes(8)) for sent in decisions} == {
        (8, 7, b"\xff" * 8)
    }


@pytest.mark.parametrize(("chains", "closed"), [([A], []), ([A, B], [7])])
def test_an_epoch_closes_when_every_chain_has_installed_the_next(chains, closed):
    logs = [log(chain, "Committee", (EPOCH_INSTALLED, 8), 1, 0, 96, 0) for chain in chains]
    state, _ = derive(replace(CEREMONY, epoch=7), *logs, epoch=7)
    agreed = replace(EMPTY_STATE, rules={rotation.NAME: state.encode()})
    assert [epoch for epoch in range(9) if rotation.is_closed(epoch, agreed)] == closed
    assert state.in_ceremony(TICK) == (not closed)


def test_a_new_epoch_keeps_only_exclusions_and_stolen_keys():
    kept = {"excluded": ((keeper(1), TICK + 1),), "stolen": (EPOCH,)}
    state, _ = derive(replace(CEREMONY, closed=True, group_key=7, **kept), epoch=EPOCH + 1)
    assert state == Rotation(EPOCH + 1, TICK, **kept)


@pytest.mark.parametrize(
    ("stolen", "revoked", "is_tracked", "chains"),
    [(6, [], True, [A, B]), (5, [A, B], True, []), (4, [A], True, [B]), (4, [A, B], False, [])],
)
def test_a_stolen_key_is_revoked_once_on_each_chain(stolen, revoked, is_tracked, chains):
    logs = [log(chain, "Committee", (KEY_REVOKED, stolen)) for chain in revoked]
    forgery = Forgery((SealEffect(A, b"", b"", b"", stolen, b"", b"", 0),))
    view = {"forgery": forgery, "network": WITH_LEDGER}
    state, decisions = derive(IDLE, *logs, **view)
    assert state.stolen == (stolen,) * is_tracked
    assert [sent.key for sent in decisions] == [
        chain.to_bytes(8) + stolen.to_bytes(4) for chain in chains
    ]
    assert derive(state, *logs, outstanding=decisions, **view) == (state, ())


def test_a_view_makes_16_of_18_revocations():
    _, decisions = derive(replace(IDLE, stolen=tuple(range(5, 14))))
    assert len(decisions) == 16
