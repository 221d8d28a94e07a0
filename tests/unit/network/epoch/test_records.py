"""Every keeper stores the record of a key that a chain has or waits for, and asks for a backup."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio
from eth_abi.abi import encode

from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.common.encrypted_file import TEST_KDF_COST
from keeper.common.store import Store
from keeper.contracts.records.committee import CHANGE_PROPOSED, EPOCH_INSTALLED, Epoch
from keeper.network.epoch.ceremony import key_of, load_share, save_share
from keeper.network.epoch.committee_files import epochs_without_backup
from keeper.network.epoch.next_committee import NextCommitteeKeygen
from keeper.network.epoch.records import CeremonyRecords
from keeper.network.status.key_checks import KeyConditions
from keeper.node.backed_up import mark_backed_up, records_in
from keeper.snapshot.rotation import NAME, Rotation
from p2p.consensus.journal import Journal
from tests.support.clearing_model import NETWORK, A, address
from tests.support.committee_keys import KeyedCommittee
from tests.support.conditions import alerts

READY_AT = 1_800_000_000


class Keeper:
    """A keeper in epoch 1, whose chain waits for a key of epoch 2."""

    def __init__(self, folder):
        self.net = net = KeyedCommittee(epoch=2)
        self.pending = net.ceremony()
        data = key_of(self.pending[0][0]), net.committee.config, bytes(32), READY_AT
        self.table = EMPTY_TABLE
        self.log(CHANGE_PROPOSED, ("uint256", "bytes32", "bytes32", "uint64"), data)
        self.parts = SimpleNamespace(
            network=NETWORK, p2p=net, store=Store(":memory:"), keys=net.keys
        )
        Journal(self.parts.store).store_committee(net.committee)
        self.registry = SimpleNamespace(
            newest=lambda: Epoch(1, 7, bytes(32), ()),
            tables=lambda: {A: self.table},
            bonded_peers=frozenset,
        )
        self.records = CeremonyRecords(self.parts, folder, self.registry, lambda: None)
        self.conditions = KeyConditions(Mock(**vars(self), committee=None), folder)

    def log(self, topic, types, values):
        topics = topic, (2).to_bytes(32)
        log = IndexedLog(address(A, "Committee"), topics, encode(types, values))
        self.table = self.table.apply([log])

    async def alerts_after(self, seconds):
        with trio.move_on_after(seconds):
            await self.records.run()
        return {alert.kind: alert for alert in alerts(self.conditions)}


@pytest.fixture
def keeper(tmp_path):
    return Keeper(tmp_path)


async def test_a_pending_key_raises_an_alert_until_a_peer_supplies_it(keeper, autojump_clock):
    keeper.net.link(1, keeper.net.ceremony())
    (alert,) = (await keeper.alerts_after(10)).values()
    assert "anyone can activate it from 2027-01-15" in alert.cause
    assert alert.remedies[0].command.endswith("committee recover recovery-2.bin")
    keeper.net.link(2, keeper.pending)
    assert not await keeper.alerts_after(70)
    assert keeper.net.handler(b"peer", (2).to_bytes(4)) == keeper.pending[0][1].encode()


async def test_a_resharing_of_the_key_by_other_peers_is_not_stored(keeper, autojump_clock):
    keeper.net.link(1, KeyedCommittee(epoch=2, seed=1).ceremony(keeper.pending))
    assert list(await keeper.alerts_after(10)) == ["key_record"]


async def test_a_retired_record_is_served_once_its_key_is_installed(keeper, tmp_path):
    other = keeper.net.ceremony()
    for generated in (keeper.pending, other):
        save_share(tmp_path, 2, generated[0], "word", TEST_KDF_COST)
    assert keeper.net.handler(b"peer", (2).to_bytes(4)) == other[0][1].encode()
    installed = key_of(keeper.pending[0][0]), keeper.net.committee.config, []
    keeper.log(EPOCH_INSTALLED, ("uint256", "bytes32", "address[]"), installed)
    assert keeper.net.handler(b"peer", (2).to_bytes(4)) == keeper.pending[0][1].encode()


async def run_inline(work, *arguments):
    await trio.lowlevel.checkpoint()
    return work(*arguments)


async def test_selected_members_take_a_pending_key_instead_of_a_new_one(
    keeper, tmp_path, autojump_clock, monkeypatch
):
    net = keeper.net
    net.answers[b"a follower"] = keeper.pending[0][1].encode()
    keygen = NextCommitteeKeygen(
        keeper.parts, tmp_path, lambda: "word", TEST_KDF_COST, keeper.records
    )
    state = Rotation(1, 0, net.committee.members, rule_set=NETWORK.rule_set)
    agreed = SimpleNamespace(rules={NAME: state.encode()})
    keygen.on_final(SimpleNamespace(state=agreed, header=SimpleNamespace(tick=1)))
    monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)
    with trio.move_on_after(10):
        await keygen.run()
    assert keygen.key_status().group_key == key_of(keeper.pending[0][0])
    assert load_share(tmp_path, net.committee, "word") == keeper.pending[0][0]


async def test_a_new_key_raises_an_alert_until_a_backup_has_it(keeper, tmp_path, autojump_clock):
    save_share(tmp_path, 2, keeper.pending[0], "word", TEST_KDF_COST)
    assert list(await keeper.alerts_after(10)) == ["key_backup"]
    mark_backed_up(tmp_path, records_in(tmp_path))
    assert not await keeper.alerts_after(10)


def test_the_first_key_needs_a_backup_only_after_a_resharing(tmp_path):
    net = KeyedCommittee()
    first = net.ceremony()
    for generated, epochs in ((first, []), (net.ceremony(first), [1])):
        save_share(tmp_path, 1, generated[0], "word", TEST_KDF_COST)
        assert epochs_without_backup(tmp_path, 1) == epochs
    assert not epochs_without_backup(tmp_path, 2)
