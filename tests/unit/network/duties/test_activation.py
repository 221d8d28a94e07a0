"""A committee change starts only when every chain can follow it."""

from dataclasses import replace

import pytest
from eth_abi.abi import encode

from keeper.chain.index.accounts import IndexedBlock
from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.records.committee import CHANGE_PROPOSED, EPOCH_INSTALLED
from keeper.network.duties.due_calls.upkeep import may_begin, upkeep_calls
from keeper.snapshot.committee.rotation import NAME, Rotation
from keeper.snapshot.derive import genesis
from p2p.types import Member
from tests.support.chains.due_calls import StubChain, run_member
from tests.support.models.clearing import FIRST_NETWORK, NETWORK, A, B, ClearingEnv, address

EPOCH, READY_AT, KEY = 2, 50, 7


def indexed_block(
    chain: ChainId, number: int, installed: bool = False, key: int = KEY
) -> IndexedBlock:
    """Return a block in which the committee change is proposed or already installed."""
    if installed:
        members = ["0x" + "11" * 20] * 4
        data = encode(("uint256", "bytes32", "address[]"), (key, b"c" * 32, members))
    else:
        types = ("uint256", "bytes32", "bytes32", "uint64")
        data = encode(types, (key, b"c" * 32, b"m" * 32, READY_AT))
    topics = (EPOCH_INSTALLED if installed else CHANGE_PROPOSED, EPOCH.to_bytes(32, "big"))
    table = EMPTY_TABLE.apply((IndexedLog(address(chain, "Committee"), topics, data),))
    return IndexedBlock(number, b"h" * 32, 2 * number, table)


def test_a_change_begins_when_every_chain_can_follow() -> None:
    assert may_begin(
        FIRST_NETWORK, {A: indexed_block(A, READY_AT), B: indexed_block(B, READY_AT)}, EPOCH, KEY
    )
    half = READY_AT // 2  # with two seconds a block
    assert not may_begin(
        FIRST_NETWORK, {A: indexed_block(A, half), B: indexed_block(B, half)}, EPOCH, KEY
    )
    assert may_begin(NETWORK, {A: indexed_block(A, half), B: indexed_block(B, half)}, EPOCH, KEY)


def test_a_halted_chain_delays_the_change() -> None:
    assert not may_begin(
        NETWORK, {A: indexed_block(A, 10_000), B: indexed_block(B, READY_AT // 2 - 1)}, EPOCH, KEY
    )
    assert not may_begin(NETWORK, {A: indexed_block(A, 10_000), B: None}, EPOCH, KEY)
    unheard = IndexedBlock(10_000, b"h" * 32, 0, EMPTY_TABLE)
    assert not may_begin(NETWORK, {A: indexed_block(A, 10_000), B: unheard}, EPOCH, KEY)


def test_once_a_change_begins_on_one_chain_the_other_chains_follow() -> None:
    here = indexed_block(A, READY_AT, installed=True)
    assert may_begin(NETWORK, {A: here, B: indexed_block(B, READY_AT // 2 - 1)}, EPOCH, KEY)


@pytest.mark.parametrize("installed", [False, True])
def test_no_change_begins_while_a_chain_has_another_key(installed: bool) -> None:
    blocks = {A: indexed_block(A, 10_000, installed, KEY + 1), B: indexed_block(B, 10_000)}
    assert not may_begin(NETWORK, blocks, EPOCH, KEY)


@pytest.mark.parametrize("has_record", [False, True])
@pytest.mark.parametrize("agreed", [0, KEY + 1])
def test_an_installed_key_is_activated_elsewhere_once_its_record_is_here(agreed, has_record):
    setting = ClearingEnv().setting
    first = genesis(setting)
    rules = {**first.state.rules, NAME: Rotation(EPOCH - 1, 0, group_key=agreed).encode()}
    snapshot = replace(first, state=replace(first.state, rules=rules))
    blocks = {A: indexed_block(A, 10_000, installed=True), B: indexed_block(B, 10_000)}
    calls = upkeep_calls(setting, snapshot, NETWORK.chain(B), blocks, lambda *_: has_record)
    assert [call.chain for call in calls if call.function == "activate"] == [B] * has_record


@pytest.mark.slow
@pytest.mark.parametrize("agreed", [KEY, KEY + 1])
async def test_a_member_activates_only_the_agreed_key_and_sweeps_slashed_bonds(
    autojump_clock, agreed
):
    class Chain(StubChain):
        newest = indexed_block(A, 10_000)

    hub = NETWORK.chain(A)
    hub = replace(hub, contracts=(*hub.contracts, ("Bonds", b"\7" * 20)))
    setting = replace(ClearingEnv().setting, network=replace(NETWORK, chains=(hub,)))
    first, member = genesis(setting), Member(b"\1" * 20, b"peer")
    rules = {
        **first.state.rules,
        NAME: Rotation(EPOCH - 1, 0, (member,), group_key=agreed).encode(),
    }
    snapshot = replace(first, state=replace(first.state, rules=rules))
    calls = [encode_call("Committee", "activate", [member.address]), encode_call("Bonds", "sweep")]
    for slashed, count in ((1, 1), (10**18, 2)):
        sent = await run_member(setting, Chain(mines=False, result=slashed), 3_630, snapshot)
        assert [request.data for request in sent] == calls[agreed != KEY : count]
