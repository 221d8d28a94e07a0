"""The index is audited against state proofs, and distrusted after a mismatch."""

from dataclasses import replace
from pathlib import Path

import pytest
import trio
import trio.testing
from eth_abi.abi import encode

from keeper.chain.finality import DepthFinality
from keeper.chain.index import audit
from keeper.chain.index.audit import Auditor
from keeper.chain.index.audit_loop import AUDIT_S, REAUDIT_S
from keeper.chain.index.table import EMPTY_TABLE, IndexedLog, Table
from keeper.chain.index.watcher import Watcher
from keeper.chain.port import RECENT_STATES
from keeper.chain.port import Log as ChainLog
from keeper.chain.simulated import CallFrame, SimulatedChain
from keeper.chain.storage import MAX_SLOTS, vyper_slot
from keeper.common.abi import word
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import ChainId, symbol
from keeper.contracts.records.perps import POSITION_TOPIC, REALISED_TOPIC
from keeper.contracts.records.vault import BALANCE_TOPIC
from keeper.settings.network import ChainSpec
from tests.support.blocks import in_background
from tests.support.shared_data import ROOT

CHAIN = ChainId(7)
VAULT, PERPS = b"\xaa" * 20, b"\xbb" * 20
TOKEN, MARKET = b"\x70" * 20, symbol("ETH-USD")
SPEC = ChainSpec(CHAIN, (("Perps", PERPS), ("Vault", VAULT)))
ALICE, BOB = b"\x01" * 32, b"\x02" * 32
SIZE, QUOTE, FUNDING = -3 * 10**8, 9_000 * 10**6, -5

LOGS = [
    IndexedLog(VAULT, (BALANCE_TOPIC, ALICE, word(TOKEN)), encode(["uint256"], [500])),
    IndexedLog(VAULT, (BALANCE_TOPIC, BOB, word(TOKEN)), encode(["uint256"], [0])),
    IndexedLog(PERPS, (REALISED_TOPIC, ALICE), encode(["int256"], [-7])),
    IndexedLog(
        PERPS, (POSITION_TOPIC, ALICE, MARKET), encode(["int256"] * 3, [SIZE, QUOTE, FUNDING])
    ),
]
STATE = {
    (VAULT, vyper_slot(audit.VAULT_BALANCES, ALICE, TOKEN)): 500,
    (PERPS, vyper_slot(audit.PERPS_MARKET_INDEX, MARKET)): 1,
    (PERPS, vyper_slot(audit.PERPS_REALISED, ALICE)): 2**256 - 7,
    (PERPS, vyper_slot(audit.PERPS_HOLDINGS, ALICE, 0)): (
        (2**88 + SIZE) << 168 | QUOTE << 80 | (2**80 + FUNDING)
    ),
}


def chain_with(state: dict[tuple[bytes, int], int]) -> SimulatedChain:
    chain = SimulatedChain(CHAIN, DepthFinality(1))
    chain.state.storage.update(state)
    chain.mine(2)
    return chain


async def wrong(state: dict[tuple[bytes, int], int], table: Table) -> tuple[str, ...]:
    chain = chain_with(state)
    return await Auditor(SPEC, chain).check(table, await chain.head())


async def test_matching_logs_and_state_pass_the_audit() -> None:
    assert await wrong(STATE, EMPTY_TABLE.apply(LOGS)) == ()


@pytest.mark.parametrize("slot", STATE)
async def test_a_mismatch_in_any_kind_of_slot_is_detected(slot: tuple[bytes, int]) -> None:
    mismatches = await wrong({**STATE, slot: STATE[slot] ^ 2}, EMPTY_TABLE.apply(LOGS))
    assert len(mismatches) == 1
    assert "by proof" in mismatches[0]


async def test_a_fabricated_event_is_detected() -> None:
    made_up = IndexedLog(VAULT, (BALANCE_TOPIC, BOB, word(TOKEN)), encode(["uint256"], [10**12]))
    (mismatches,) = await wrong(STATE, EMPTY_TABLE.apply([*LOGS, made_up]))
    assert BOB.hex() in mismatches
    elsewhere = replace(LOGS[3], topics=(POSITION_TOPIC, BOB, symbol("MADE-UP")))
    (mismatches,) = await wrong(STATE, EMPTY_TABLE.apply([*LOGS, elsewhere]))
    assert BOB.hex() in mismatches


async def test_the_audit_cycles_through_the_whole_index() -> None:
    accounts = [n.to_bytes(32, "big") for n in range(MAX_SLOTS + 20)]
    logs = [
        IndexedLog(VAULT, (BALANCE_TOPIC, account, word(TOKEN)), encode(["uint256"], [7]))
        for account in accounts
    ]
    state = {(VAULT, vyper_slot(audit.VAULT_BALANCES, account, TOKEN)): 7 for account in accounts}
    state[VAULT, vyper_slot(audit.VAULT_BALANCES, accounts[-1], TOKEN)] = 6
    chain, table = chain_with(state), EMPTY_TABLE.apply(logs)
    auditor, head = Auditor(SPEC, chain), await chain.head()
    assert [len(await auditor.check(table, head)) for _ in range(4)] == [0, 1, 0, 1]


@pytest.mark.slow
def test_storage_slots_match_the_compiler_layout() -> None:
    from vyper.compiler import compile_from_file_input
    from vyper.compiler.input_bundle import FilesystemInputBundle

    def slots(contract: str) -> dict[str, int]:
        folder = Path(ROOT) / "keeper" / "contracts"
        bundle = FilesystemInputBundle([Path(ROOT)])
        with bundle.search_path(folder):
            source = bundle.load_file(folder / f"{contract}.vy")
        out = compile_from_file_input(source, input_bundle=bundle, output_formats=["layout"])
        return {name: at.get("slot") for name, at in out["layout"]["storage_layout"].items()}

    perps = slots("Perps")
    assert slots("Vault")["balances"] == audit.VAULT_BALANCES
    assert perps["market_number"] == audit.PERPS_MARKET_INDEX
    assert perps["holdings"] == audit.PERPS_HOLDINGS
    assert perps["realised"] == audit.PERPS_REALISED


class ForgingChain(SimulatedChain):
    """A chain whose endpoints agree on a fabricated deposit."""

    lie: tuple[ChainLog, ...] = ()

    async def history(self, *_: object, **__: object) -> tuple[ChainLog, ...]:
        return self.lie


async def test_a_disproven_index_is_no_longer_served(
    autojump_clock: trio.testing.MockClock,
) -> None:
    def vault(frame: CallFrame) -> bytes:
        return b""

    chain = ForgingChain(CHAIN, DepthFinality(1), contracts={VAULT: vault})
    ref = chain.mine(2)
    chain.mine()
    made_up = IndexedLog(VAULT, (BALANCE_TOPIC, BOB, word(TOKEN)), encode(["uint256"], [10**12]))
    chain.lie = (ChainLog(ref, 0, bytes(32), made_up.address, made_up.topics, made_up.data),)
    watcher = Watcher(SPEC, chain)
    async with in_background(watcher.run):
        while watcher.index.newest is None:
            await watcher.moved.wait()
        newest = watcher.index.newest
        assert watcher.index.recent()
        assert watcher.index.at(newest.number, newest.hash, newest.table.root) is newest.table
        chain.broken = RemoteFault("endpoints", Reason.NO_QUORUM)
        await trio.sleep(3 * AUDIT_S)
        assert watcher.index.recent(), "a proof that cannot be had disproves nothing"
        chain.broken = None
        await trio.sleep(REAUDIT_S + 2 * AUDIT_S)
        assert watcher.index.recent() == ()
        assert watcher.index.at(newest.number, newest.hash, newest.table.root) is None
        chain.mine()
        await trio.sleep(AUDIT_S)
        assert "contradict a state proof" in watcher.last_error, (
            "a new block does not make it right"
        )


@pytest.mark.parametrize(("takes_s", "interval_s"), [(0.1, 10), (1.0, 25), (9.0, 60)])
async def test_slow_audits_are_spread_out_up_to_a_minute(
    autojump_clock, monkeypatch, takes_s, interval_s
):
    starts = []

    async def check(*_):
        starts.append(trio.current_time())
        await trio.sleep(takes_s)
        return ()

    monkeypatch.setattr(audit.Auditor, "check", check)
    chain = ForgingChain(CHAIN, DepthFinality(1))
    chain.mine(3)
    with trio.move_on_after(100):
        await Watcher(SPEC, chain).run()
    assert interval_s <= round(starts[1] - starts[0]) < interval_s + AUDIT_S


async def test_has_proven_holds_until_the_table_changes() -> None:
    chain, table = chain_with(STATE), EMPTY_TABLE.apply(LOGS)
    auditor = Auditor(SPEC, chain)
    assert not auditor.has_proven(table)
    assert not await auditor.check(table, await chain.head())
    assert auditor.has_proven(table)
    assert not auditor.has_proven(table.apply(LOGS[:1]))


async def test_a_batch_whose_proof_failed_is_retried() -> None:
    logs = [
        IndexedLog(VAULT, (BALANCE_TOPIC, n.to_bytes(32, "big"), word(TOKEN)), bytes(32))
        for n in range(MAX_SLOTS + 20)
    ]
    chain, table = chain_with({}), EMPTY_TABLE.apply(logs)
    auditor, head = Auditor(SPEC, chain), await chain.head()
    chain.broken = RemoteFault("endpoints", Reason.NO_QUORUM)
    with pytest.raises(RemoteFault):
        await auditor.check(table, head)
    chain.broken = None
    assert not await auditor.check(table, head)
    assert not auditor.has_proven(table), "only the first share is"
    assert not await auditor.check(table, head)
    assert auditor.has_proven(table)


class HeadOnlyChain(ForgingChain):
    """Proves only the head's state, and has the logs of `later` in their blocks."""

    later: tuple[ChainLog, ...] = ()

    async def proof(self, address, slots, at):
        if at != await self.head():
            raise RemoteFault("endpoint", Reason.RPC_ERROR, "outside the proof window")
        return await super().proof(address, slots, at)

    async def logs(self, addresses, at, topics=()):
        return tuple(log for log in self.later if log.block == at)


@pytest.mark.parametrize("change", ["logged", "omitted", "orphaned"])
async def test_a_proof_at_the_head_is_compared_once_its_block_is_final(autojump_clock, change):
    chain = HeadOnlyChain(CHAIN, DepthFinality(5))
    chain.state.storage.update(STATE)
    deposit = ChainLog(chain.mine(), 0, bytes(32), VAULT, LOGS[0].topics, LOGS[0].data)
    chain.lie, head = (deposit,), chain.mine(10)
    chain.state.storage[VAULT, vyper_slot(audit.VAULT_BALANCES, ALICE, TOKEN)] = 900
    if change == "logged":
        chain.later = (replace(deposit, block=head, data=encode(["uint256"], [900])),)
    watcher = Watcher(SPEC, chain)
    async with in_background(watcher.run):
        await trio.sleep(2.5 * AUDIT_S)
        assert (watcher.unproven, watcher.is_contradicted) == ("", False)
        if change == "orphaned":
            chain.reorg(2)
        chain.mine(6)
        await trio.sleep(AUDIT_S)
        assert watcher.is_contradicted is (change == "omitted")


@pytest.mark.parametrize(("batches", "proofs"), [(1, 2), (4, 5)])
async def test_no_proof_is_requested_at_a_final_block_that_geth_has_pruned(
    autojump_clock, monkeypatch, batches, proofs
):
    chain = ForgingChain(CHAIN, DepthFinality(RECENT_STATES))
    block = chain.mine()
    chain.lie = tuple(
        ChainLog(
            block, n, bytes(32), VAULT, (BALANCE_TOPIC, n.to_bytes(32), word(TOKEN)), bytes(32)
        )
        for n in range(batches * MAX_SLOTS - 1)
    )
    head = chain.mine(RECENT_STATES + 1)
    asked = []

    async def compare_slots(_chain, _contract, _expected, at):
        asked.append(at.ref)
        return ()

    monkeypatch.setattr(audit, "audit", compare_slots)
    with trio.move_on_after(REAUDIT_S + 4.5 * AUDIT_S):
        await Watcher(SPEC, chain).run()
    assert asked == [head] * proofs
