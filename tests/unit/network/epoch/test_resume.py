"""`resume` refuses to continue from a state whose lost payments the rules would make again."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from eth_abi.abi import encode

from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.common.storage.store import Store
from keeper.contracts.records.committee import CHANGE_PROPOSED, EPOCH_INSTALLED
from keeper.contracts.records.events import GIVEN_TOPIC
from keeper.network.epoch.resume import POLL_S, Resumer
from keeper.network.epoch.resume_request import ResumeRequest, take_answer, write_request
from keeper.settings.network import NetworkSpec
from keeper.snapshot.archive import Archive
from p2p.consensus.effects import Timing
from tests.support.models.clearing import NETWORK
from tests.support.models.large_states import large_state, snapshot_of

CHAIN, OTHER = NETWORK.chains[:2]
VIEW, TRANSFER_BLOCK = 7, 50


async def answer(home, network, final_block, table=EMPTY_TABLE, other_table=None):
    """Return the answer of a halted member whose own state lacks a transfer, and its session."""
    data = (
        (1).to_bytes(32)
        + b"\1" * 32
        + CHAIN.tokens[0].address.rjust(32, b"\0")
        + (10**6).to_bytes(32)
    )
    topics, block = (GIVEN_TOPIC, b"\2" * 32, b"\3" * 32), SimpleNamespace(number=TRANSFER_BLOCK)
    log = SimpleNamespace(address=CHAIN.vault, topics=topics, data=data, block=block)
    watcher = Mock(spec=["chain", "index"], head=SimpleNamespace(number=60))
    watcher.spec, watcher.chain.history = CHAIN, AsyncMock(return_value=(log,))
    watcher.index.newest = SimpleNamespace(number=final_block, table=table)
    store = Store(":memory:")
    archive = Archive(store)
    archive.add(bytes(32), snapshot_of(VIEW, large_state(1)), 0)
    parts = Mock(home=home, store=store, archive=archive, network=network)
    parts.watchers, parts.p2p.peers = {CHAIN.id: watcher}, list
    if other_table is not None:
        other = parts.watchers[OTHER.id] = Mock(spec=["chain", "index"], head=watcher.head)
        other.spec, other.chain.history = OTHER, AsyncMock(return_value=())
        other.index.newest = SimpleNamespace(number=final_block, table=other_table)
    records = Mock(find=AsyncMock(return_value=None))
    session = Mock(committee=Mock(members=()), core=Mock(timing=Timing(0.0)))
    resumer = Resumer(parts, Mock(newest=lambda: None), records, lambda: session, Mock())
    write_request(home, request := ResumeRequest("a", VIEW))
    with trio.move_on_after(2 * POLL_S):
        await resumer.run()
    return take_answer(home, request), session


@pytest.mark.parametrize("is_final", [False, True])
async def test_a_member_consents_only_once_a_lost_transfer_is_final(
    tmp_path, autojump_clock, is_final
):
    found, session = await answer(tmp_path, NETWORK, TRANSFER_BLOCK - 1 + is_final)
    assert any("a transfer of 1 " in line for line in found.lines)
    assert ("not final yet" in found.refusal) is not is_final
    assert session.consent_to_resume.called is is_final


async def test_contracts_that_log_no_decisions_give_no_all_clear(
    tmp_path, autojump_clock, monkeypatch
):
    first = replace(NETWORK.contracts, counts_seconds=False)
    monkeypatch.setattr(NetworkSpec, "contracts_on", lambda *_: first)
    found, _ = await answer(tmp_path, NETWORK, TRANSFER_BLOCK)
    assert "may have executed later decisions" in found.lines[-1]


def committee_table(spec, *, is_installed):
    """Return a chain's records in epoch 1, with a key of epoch 2."""
    installed = encode(("uint256", "bytes32", "address[]"), (7, bytes(32), []))
    rows = [(EPOCH_INSTALLED, 1, installed), (CHANGE_PROPOSED, 2, (7).to_bytes(32) + bytes(96))]
    rows += [(EPOCH_INSTALLED, 2, installed)] * is_installed
    return EMPTY_TABLE.apply(
        IndexedLog(spec.contract("Committee"), (topic, epoch.to_bytes(32)), data)
        for topic, epoch, data in rows
    )


@pytest.mark.parametrize(
    ("is_installed", "state", "advice"),
    [(False, "is pending", "bond and run another"), (True, "is installed on", "only its record")],
)
async def test_the_answer_says_what_replaces_a_lost_key(
    tmp_path, autojump_clock, is_installed, state, advice
):
    first = committee_table(CHAIN, is_installed=is_installed)
    second = committee_table(OTHER, is_installed=False)
    found, session = await answer(tmp_path, NETWORK, TRANSFER_BLOCK, first, second)
    assert f"A change to epoch 2 {state}" in " ".join(found.lines)
    assert advice in found.lines[-1]
    assert not session.consent_to_resume.called
