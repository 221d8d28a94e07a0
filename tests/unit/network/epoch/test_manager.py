"""Before the first key is registered: which members count, and what the keeper waits for."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import MagicMock, Mock

import pytest

from keeper.common.crypto.encrypted_file import PRODUCTION_KDF_COST
from keeper.contracts.records.committee import committee_of
from keeper.network.epoch import manager, waits
from keeper.network.epoch.ceremony import terms_of
from keeper.network.epoch.manager import EpochManager
from p2p.identity import peer_id_text
from p2p.types import Member
from tests.support.models.clearing import NETWORK
from tests.support.signing.ceremony import Ceremonies

SPEC = replace(NETWORK, committee_size=4)


def test_a_key_made_from_cards_is_kept_while_all_its_members_are_bonded(tmp_path, monkeypatch):
    net = Ceremonies(3, 4)
    descending = (bytes([number]) * 20 for number in (4, 3, 2, 1))
    members = tuple(map(Member, descending, net.terms.hosts, strict=False))
    net.agree_on(terms_of(committee_of(SPEC, 1, members, SPEC.rule_set)))
    bonds = {member.address: (1, member.peer_id) for member in members}
    monkeypatch.setattr(manager, "first_bonds", lambda *_: bonds)
    monkeypatch.setattr(manager, "candidates", lambda *_: (Member(bytes(20), b"largest bond"),))
    epochs = EpochManager(MagicMock(network=SPEC), Mock(keys=tmp_path), PRODUCTION_KDF_COST)
    epochs.registry = Mock(newest=lambda: None)
    assert epochs.member_peers() == {b"largest bond"}
    (tmp_path / "recovery-1.bin").write_bytes(net.run().recovery().encode())
    assert epochs.member_peers() == set(net.terms.hosts)
    del bonds[members[2].address]
    assert epochs.member_peers() == {b"largest bond"}


@pytest.mark.parametrize(
    ("link", "text", "unlinked"),
    [
        (SimpleNamespace(reachable=False, addresses=()), "(no address is known", True),
        (SimpleNamespace(reachable=False, addresses=("/dns/a/tcp/1",)), "(no link: /dns/a", True),
        (SimpleNamespace(reachable=True), "(linked)", False),
    ],
)
def test_a_ceremony_names_the_missing_link(tmp_path, link, text, unlinked):
    peer = Ceremonies(1, 1).terms.hosts[0]
    wait = waits.first_key_wait(SPEC, "ceremony", 4, [peer], {peer: link}, tmp_path)
    assert f"{peer_id_text(peer)} {text}" in wait.text
    assert wait.unlinked is unlinked


def test_missing_bonds_are_counted(tmp_path):
    assert (
        "3 of the first 4 bonds" in waits.first_key_wait(SPEC, "waiting", 3, [], {}, tmp_path).text
    )


def test_an_epoch_has_a_wait_from_its_registration_to_its_first_final_view():
    epochs = EpochManager.__new__(EpochManager)
    epochs.parts = SimpleNamespace(network=SPEC, p2p=Mock(peers=list), keys=Mock())
    epochs.registry = Mock(tables=lambda: {SPEC.hub: None})
    epochs.phase, epochs.work, epochs.committee = "registering", None, None
    assert [wait.code for wait in epochs.waits()] == ["registration"]
    epochs.phase = "outdated"
    assert epochs.waits() == []
    epochs.phase, epochs.committee = "member", Mock(epoch=2)
    epochs.work = Mock(state=Mock(final_at=None), snapshots=Mock(newest=None))
    (wait,) = epochs.waits()
    assert (wait.code, "starting epoch 2" in wait.text) == ("first_view", True)
    epochs.work.state.final_at = 1.0
    assert epochs.waits() == []
