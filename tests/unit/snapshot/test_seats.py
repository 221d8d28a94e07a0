"""Only keepers on the list of members get seats, whatever others bond."""

from dataclasses import replace

import pytest
from eth_abi import encode

from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.contracts.records.committee import candidates
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.parameters.json_format import parse, to_json
from keeper.settings.rules import RULE_SET
from keeper.snapshot.committee import governance
from keeper.snapshot.committee.selection import next_members
from tests.properties.bonded_context import context

FOUNDERS = tuple(bytes([number]) * 20 for number in range(1, 5))
OUTSIDERS = {bytes([number]) * 20 for number in range(11, 21)}


BONDS = dict.fromkeys(FOUNDERS, (100, 1)) | dict.fromkeys(OUTSIDERS, (10**6, 1))
NEW = tuple(sorted(OUTSIDERS)[:2])


def listing(admitted):
    base = Parameters.devnet()
    return replace(base, rotation=replace(base.rotation, admitted=admitted))


@pytest.mark.parametrize(
    ("admitted", "epochs"), [(FOUNDERS, 0), ((*FOUNDERS, NEW[0]), 1), ((*FOUNDERS[2:], *NEW), 2)]
)
def test_the_committee_becomes_the_list_in_safe_steps_whatever_others_bond(admitted, epochs):
    rules, changes = context(FOUNDERS, BONDS, listed=admitted), 0
    while chosen := next_members(rules, frozenset()):
        rules.members, changes = tuple(member.address for member in chosen), changes + 1
    assert (rules.members, changes) == (admitted, epochs)


@pytest.mark.parametrize(("bond", "keeps_seat"), [(0, False), (1, False), (2, True)])
def test_a_member_without_a_bond_loses_its_seat(bond, keeps_seat):
    bonds = dict.fromkeys(FOUNDERS, (100, 1)) | {NEW[0]: (bond, 1)}
    chosen = next_members(context((*FOUNDERS, NEW[0]), bonds), frozenset())
    assert tuple(member.address for member in chosen) == (() if keeps_seat else FOUNDERS)


def test_members_without_bonds_stay_only_as_far_as_a_safe_change_needs_them():
    bonds = dict.fromkeys(FOUNDERS[:2], (0, 1)) | dict.fromkeys(FOUNDERS[2:], (100, 1))
    assert next_members(context(FOUNDERS, bonds), frozenset()) == ()
    rules = context(FOUNDERS, bonds | dict.fromkeys(NEW, (100, 1)))
    for _ in range(2):
        rules.members = tuple(member.address for member in next_members(rules, frozenset()))
    assert rules.members == (*FOUNDERS[2:], *NEW)


def test_an_outsider_cannot_displace_a_first_member_or_take_its_peer_id():
    rules = context((), BONDS, {NEW[0]: FOUNDERS[0]})
    network = replace(rules.network, rule_set=RULE_SET, parameters=listing(FOUNDERS).encode())
    assert tuple(member.address for member in candidates(network, rules.tables)) == FOUNDERS


@pytest.mark.parametrize(
    ("old", "new", "why"),
    [
        ((), FOUNDERS, ""),
        (FOUNDERS, (*FOUNDERS[1:], *NEW), ""),
        (FOUNDERS, (), ""),
        ((), FOUNDERS[:3], "at least 4"),
        ((), (*FOUNDERS, b"name"), "not an address"),
    ],
)
def test_governance_changes_the_list(old, new, why):
    breaker, before = b"\7" * 20, listing(old)
    network = NetworkSpec(
        bytes(32), 0, 500, 1, (ChainSpec(1, (("Breaker", breaker),)),), rule_set=RULE_SET
    )
    data = encode(("uint64", "bytes"), (0, listing(new).encode()))
    tables = {1: EMPTY_TABLE.apply([IndexedLog(breaker, (governance.PROPOSED_TOPIC,), data)])}
    subject = governance.digest_of_proposal(0, listing(new).encode())
    state = governance.advance(
        governance.GovernanceState(),
        network,
        tables,
        before.breakers.step_delay_s,
        before,
        [subject],
    )
    assert why in state.why
    assert parse(to_json(governance.in_force(before, state))) == listing(old if why else new)
