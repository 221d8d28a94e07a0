"""`keeper network verify` names what older rule sets leave unsafe."""

from dataclasses import replace
from types import SimpleNamespace

from keeper.settings.rule_changes import dangers
from keeper.trader.connection.rule_set import rule_set_in_force
from tests.support.rule_sets_page import rule_sets

from keeper.contracts.records.committee import committee_of
from keeper.network.verify.deployed import rule_defects
from keeper.network.verify.founder import shared_pools
from keeper.settings.network import ChainSpec, NetworkSpec
from p2p.types import Member

CHAIN = ChainSpec(
    1, tuple((name, name[0].encode() * 20) for name in ("Bonds", "Committee", "Perps"))
)
SPEC = NetworkSpec(b"v" * 32, 0, 500, 1, (CHAIN,), rule_set=2)


def test_only_a_network_founded_with_rule_set_1_keeps_the_defect_of_false_heads():
    assert "false head" in rule_defects(1, 4)
    assert "false head" not in rule_defects(2)
    assert "a penalty's id" in rule_defects(2)


def test_the_dangers_are_those_of_the_rule_set_in_force_as_the_reference_page_has_them():
    for danger in ("insolvent pool", "beyond the pool's limit", "buy a quorum"):
        assert danger in rule_defects(2, 3)
    assert "a penalty's id" not in rule_defects(2, 3)
    for text in ("Forged dollars can be lent", "back a credit", "parameters announce 6"):
        assert text in rule_defects(3, 5)
    for text in ("loses its share of that token", "`wind_down`", "parameters announce 7"):
        assert text in rule_defects(3, 6)
    assert "Unsafe" not in rule_defects(3, 7)
    page = rule_sets()
    assert all(sentence[1:] in page for sentence in dangers(3))


def test_venues_with_one_address_are_named():
    assert not list(shared_pools(SPEC))
    (text,) = shared_pools(replace(SPEC, chains=(CHAIN, replace(CHAIN, id=2))))
    assert "chains 1 and 2" in text


def test_a_client_uses_the_rule_set_of_the_current_committee():
    member = Member(b"\1" * 20, b"peer")
    hub = {"members": ["0x" + member.address.hex()], "peer": member.peer_id}
    reader = SimpleNamespace(spec=SPEC, read=lambda _chain, _to, _name, getter, *_: (hub[getter],))
    for epoch, rule_set in enumerate((2, 2, 3, 4), 1):
        hub |= {"current": epoch, "config": committee_of(SPEC, epoch, (member,), rule_set).config}
        assert rule_set_in_force(reader) == rule_set
