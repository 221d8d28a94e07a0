"""Every keeper stores the record of a key that a chain has or waits for, and asks for a backup."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from eth_abi.abi import encode

from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.common.crypto.encrypted_file import TEST_KDF_COST
from keeper.common.storage.store import Store
from keeper.contracts.records.committee import CHANGE_PROPOSED, EPOCH_INSTALLED, Epoch, committee_of
from keeper.network.duties.installed_keys import conflict_with_installed_key
from keeper.network.epoch.ceremony import key_of, load_share, save_share
from keeper.network.epoch.key_files import KeyFiles, epochs_without_backup
from keeper.network.epoch.next_committee import NextCommitteeKeygen
from keeper.network.epoch.pending_keys import NamedKey
from keeper.network.epoch.records import CeremonyRecords
from keeper.network.status.key_checks import KeyConditions
from keeper.node.backed_up import mark_backed_up, records_in
from keeper.snapshot.committee.rotation import NAME, Rotation
from p2p.consensus.journal import Journal
from tests.support.blocks import in_background
from tests.support.conditions import alerts
from tests.support.models.clearing import NETWORK, A, B, address
from tests.support.signing.committee_keys import KeyedCommittee

READY_AT = 1_800_000_000


class Keeper:
    """A keeper in epoch 1, whose chain waits for a key of epoch 2."""

    def __init__(self, folder):
        self.net = net = KeyedCommittee(epoch=2)
        self.pending = net.ceremony()
        self.key = key_of(self.pending[0][0])
        self.tables, self.state = dict.fromkeys((A, B), EMPTY_TABLE), Rotation(1, 0)
        for chain in self.tables:
            self.propose(chain, self.key)
        self.finals = {chain: SimpleNamespace(timestamp=READY_AT) for chain in self.tables}
        watchers = {chain: Mock(**{"index.newest": one}) for chain, one in self.finals.items()}
        self.parts = SimpleNamespace(
            network=NETWORK, p2p=net, store=Store(":memory:"), keys=net.keys, watchers=watchers
        )
        Journal(self.parts.store).store_committee(net.committee)
        self.registry = SimpleNamespace(
            newest=lambda: Epoch(1, 7, bytes(32), ()),
            tables=self.tables.copy,
            bonded_peers=frozenset,
        )
        self.records = CeremonyRecords(self.parts, folder, self.registry, lambda: None)
        self.epochs = Mock(
            **vars(self), committee=None, has_quick_keys=False, rotation=lambda: self.state
        )
        self.conditions = KeyConditions(self.epochs, folder)

    def _log(self, chain, topic, types, values):
        log = IndexedLog(
            address(chain, "Committee"), (topic, (2).to_bytes(32)), encode(types, values)
        )
        self.tables[chain] = self.tables[chain].apply([log])

    def propose(self, chain, key):
        values = key, self.net.committee.config, bytes(32), READY_AT
        self._log(chain, CHANGE_PROPOSED, ("uint256", "bytes32", "bytes32", "uint64"), values)

    def install(self, chain, key):
        values = key, self.net.committee.config, []
        self._log(chain, EPOCH_INSTALLED, ("uint256", "bytes32", "address[]"), values)

    async def alerts_after(self, seconds):
        with trio.move_on_after(seconds):
            await self.records.run()
        return {alert.kind: alert for alert in alerts(self.conditions)}


@pytest.fixture
def keeper(tmp_path):
    return Keeper(tmp_path)


async def test_a_pending_key_raises_an_alert_until_a_peer_supplies_it(
    keeper, tmp_path, autojump_clock
):
    keeper.net.link(1, keeper.net.ceremony())
    (alert,) = (await keeper.alerts_after(10)).values()
    assert "anyone can activate it from 2027-01-15" in alert.cause
    assert alert.remedies[0].command.endswith(f"recover recovery-2.bin --home {tmp_path.parent}")
    keeper.net.link(2, keeper.pending)
    assert not await keeper.alerts_after(70)
    assert keeper.net.handler(b"peer", (2).to_bytes(4)) == keeper.pending[0][1].encode()


async def test_a_record_of_the_key_for_another_committee_does_not_end_the_search(
    keeper, tmp_path, autojump_clock
):
    other = KeyedCommittee(epoch=2)
    other.committee = committee_of(NETWORK, 2, other.committee.members, NETWORK.rule_set + 1)
    KeyFiles(tmp_path, 2).add_copy(other.ceremony(keeper.pending)[0][1])
    assert "key_record" in await keeper.alerts_after(10)
    keeper.net.link(2, keeper.pending)
    named = NamedKey(2, keeper.key, keeper.net.committee.config)
    assert await keeper.records.find(named) == keeper.pending[0][1]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("is_selected", "agreed", "is_installed", "advice"),
    [
        (False, 0, False, "bond and run another keeper"),
        (True, 0, False, "start them all, or bond and run another keeper"),
        (True, 9, False, "agreed on another key"),
        (True, 9, True, "only its record helps"),
    ],
)
async def test_the_alert_says_what_replaces_a_lost_key(
    keeper, autojump_clock, is_selected, agreed, is_installed, advice
):
    keeper.state = Rotation(1, 0, keeper.net.committee.members * is_selected, group_key=agreed)
    if is_installed:
        keeper.install(A, keeper.key)
    await keeper.alerts_after(10)
    (found,) = (one for one in keeper.conditions.conditions() if one.kind == "key_record")
    assert advice in found.remedies[1].text
    assert found.tolerated is not is_installed


async def test_a_chain_without_the_installed_key_raises_an_alert(keeper, autojump_clock):
    keeper.net.link(2, keeper.pending)
    keeper.install(A, keeper.key)
    assert not await keeper.alerts_after(10)
    keeper.propose(B, 9)
    for agreed, advice in ((0, "agree on it again"), (9, "withdraw now")):
        keeper.state = Rotation(1, 0, group_key=agreed)
        assert advice in (await keeper.alerts_after(10))["keys_differ"].remedies[0].text
    keeper.state = Rotation(1, 0, group_key=keeper.key)
    assert not await keeper.alerts_after(10), "the members propose it there"
    keeper.install(B, 9)
    assert "cannot be completed" in (await keeper.alerts_after(10))["keys_differ"].cause


@pytest.mark.parametrize(("behind_s", "is_raised"), [(3_600, True), (2 * 86_400, False)])
async def test_an_index_from_before_the_proposal_is_no_evidence_of_different_keys(
    keeper, autojump_clock, behind_s, is_raised
):
    keeper.install(A, keeper.key)
    keeper.tables[B] = EMPTY_TABLE
    keeper.finals[B].timestamp -= behind_s
    assert ("keys_differ" in await keeper.alerts_after(10)) is is_raised


@pytest.mark.parametrize("is_activated", [False, True])
async def test_no_other_key_is_relayed_once_a_head_has_installed_one(keeper, is_activated):
    chain = AsyncMock(**{"call.return_value": (keeper.key * is_activated).to_bytes(32)})
    index = SimpleNamespace(newest=SimpleNamespace(table=keeper.tables[A]))
    watchers = [SimpleNamespace(spec=NETWORK.chain(A), index=index, chain=chain)]
    for key, is_refused in ((keeper.key, False), (9, is_activated)):
        change = SimpleNamespace(kind="CommitteeChange", fields=(2, key))
        assert bool(await conflict_with_installed_key(change, watchers)) is is_refused


async def test_a_resharing_of_the_key_by_other_peers_is_not_stored(keeper, autojump_clock):
    keeper.net.link(1, KeyedCommittee(epoch=2, seed=1).ceremony(keeper.pending))
    assert list(await keeper.alerts_after(10)) == ["key_record"]


async def test_a_retired_record_is_served_once_its_key_is_installed(keeper, tmp_path):
    other = keeper.net.ceremony()
    for generated in (keeper.pending, other):
        save_share(tmp_path, 2, generated[0], "word", TEST_KDF_COST)
    assert keeper.net.handler(b"peer", (2).to_bytes(4)) == other[0][1].encode()
    keeper.install(A, keeper.key)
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
    state = Rotation(1, 0, net.committee.members, label=NETWORK.rule_set)
    agreed = SimpleNamespace(rules={NAME: state.encode()})
    keygen.on_final(SimpleNamespace(state=agreed, header=SimpleNamespace(tick=1)))
    monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)
    with trio.move_on_after(10):
        await keygen.run()
    assert keygen.key_status().group_key == key_of(keeper.pending[0][0])
    assert load_share(tmp_path, net.committee, "word") == keeper.pending[0][0]


async def test_members_wait_for_an_installed_key_although_another_is_agreed(
    keeper, tmp_path, autojump_clock, monkeypatch
):
    net = keeper.net
    monkeypatch.setattr(trio.to_thread, "run_sync", run_inline)
    save_share(tmp_path, 2, other := net.ceremony()[0], "word", TEST_KDF_COST)
    keygen = NextCommitteeKeygen(
        keeper.parts, tmp_path, lambda: "word", TEST_KDF_COST, keeper.records
    )
    state = Rotation(1, 0, net.committee.members, 0, key_of(other[0]), label=NETWORK.rule_set)
    agreed = SimpleNamespace(rules={NAME: state.encode()})

    async def reported():
        keygen.on_final(SimpleNamespace(state=agreed, header=SimpleNamespace(tick=1)))
        await trio.sleep(30)
        return keygen.key_status().group_key

    async with in_background(keygen.run):
        assert await reported() == state.group_key
        keeper.install(A, keeper.key)
        assert await reported() == 0
        net.link(2, keeper.pending)
        assert await reported() == keeper.key


async def test_a_new_key_raises_an_alert_until_a_backup_has_it(keeper, tmp_path, autojump_clock):
    save_share(tmp_path, 2, keeper.pending[0], "word", TEST_KDF_COST)
    assert list(await keeper.alerts_after(10)) == ["key_backup"]
    mark_backed_up(tmp_path, records_in(tmp_path))
    assert not await keeper.alerts_after(10)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("is_devnet", "has_view", "is_raised"),
    [(False, True, True), (False, False, False), (True, True, False)],
)
async def test_the_first_key_needs_a_backup_once_a_view_is_final(
    keeper, tmp_path, autojump_clock, is_devnet, has_view, is_raised
):
    save_share(tmp_path, 1, KeyedCommittee().ceremony()[0], "word", TEST_KDF_COST)
    keeper.epochs.has_quick_keys = is_devnet
    keeper.state = keeper.state if has_view else None
    assert ("key_backup" in await keeper.alerts_after(10)) is is_raised
    assert (epochs_without_backup(tmp_path, 1), epochs_without_backup(tmp_path, 2)) == ([1], [])


def test_a_damaged_record_keeps_the_share_usable_and_is_replaced_by_a_recovery(tmp_path):
    net, files = KeyedCommittee(), KeyFiles(tmp_path, 1)
    share, record = net.ceremony()[0]
    save_share(tmp_path, 1, (share, record), "word", TEST_KDF_COST)
    files.record.write_bytes(record.encode()[:1_000])
    assert load_share(tmp_path, net.committee, "word").signing_share == share.signing_share
    files.restore(share, record, b"word")
    assert files.read_record() == record
