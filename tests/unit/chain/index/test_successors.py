"""A successor vault's events enter the index at the handover block, for every reader alike."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest
import trio

from keeper.chain.finality import DepthFinality
from keeper.chain.index.store import IndexStore
from keeper.chain.index.watcher import Watcher
from keeper.chain.port import BlockNumber, BlockRef, Log
from keeper.chain.simulated import SimulatedChain
from keeper.common.hashing import type_hash
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.contracts.records.vault import BALANCE_TOPIC, SUCCEEDED_TOPIC, balances, totals, vaults
from keeper.settings.network import ChainSpec, Token
from tests.support.blocks import in_background

CHAIN = ChainId(7)
OLD, NEXT, LAST, TOKEN = b"\xa0" * 20, b"\xa1" * 20, b"\xa2" * 20, b"\xee" * 20
ALICE, BOB = b"\x01" * 32, b"\x02" * 32
SPEC = ChainSpec(CHAIN, (("Vault", OLD),), (Token(bytes(32), TOKEN, 6),), folds=True)
USED = type_hash("LeafUsed(bytes32)")


def balance_log(
    block: int, position: int, vault: bytes, account: bytes, amount: int
) -> tuple[int, Log]:
    topics = (BALANCE_TOPIC, account, TOKEN.rjust(32, b"\0"))
    at = BlockRef(CHAIN, BlockNumber(block), bytes(32))
    return block, Log(at, position, bytes(32), vault, topics, amount.to_bytes(32, "big"))


def logged(block: int, position: int, vault: bytes, topic: bytes, word: bytes) -> tuple[int, Log]:
    at = BlockRef(CHAIN, BlockNumber(block), bytes(32))
    return block, Log(at, position, bytes(32), vault, (topic, word.rjust(32, b"\0")), b"")


HISTORY = [
    balance_log(2, 0, OLD, ALICE, 50),
    balance_log(3, 0, NEXT, BOB, 7),  # before the handover
    logged(3, 1, NEXT, USED, b"\x05"),
    balance_log(4, 0, OLD, BOB, 30),
    logged(6, 0, OLD, SUCCEEDED_TOPIC, NEXT),
    balance_log(6, 1, OLD, ALICE, 0),
    balance_log(6, 2, NEXT, ALICE, 50),
    logged(7, 0, NEXT, USED, b"\x06"),
    balance_log(8, 0, OLD, BOB, 0),
    balance_log(8, 1, NEXT, BOB, 37),
    logged(9, 0, NEXT, SUCCEEDED_TOPIC, LAST),
    balance_log(9, 1, NEXT, BOB, 0),
    balance_log(9, 2, LAST, BOB, 37),
]


class Chain(SimulatedChain):
    """A chain that emits the logs of `HISTORY`."""

    def __init__(self) -> None:
        super().__init__(CHAIN, DepthFinality(1))

    def _matching(  # type: ignore[override]
        self, block: object, addresses: Sequence[bytes], topics: Sequence[bytes] = ()
    ) -> list[Log]:
        ref = block.header.ref  # type: ignore[attr-defined]
        return [
            replace(log, block=ref)
            for number, log in HISTORY
            if number == ref.number and log.address in addresses
        ]


async def roots(watcher: Watcher, chain: Chain, last: int, step: int) -> dict[int, bytes]:
    """Mine blocks, and return the root at every block that the watcher indexed."""
    async with in_background(watcher.run):
        with trio.fail_after(20):
            while watcher.index.newest is None or watcher.index.newest.number < last:
                if (await chain.head()).ref.number <= last:
                    chain.mine(step)
                await trio.sleep(0.01)
        with patch("keeper.chain.index.accounts.HEADS_PER_CHAIN", 100):
            heads = watcher.index.recent()
        return {head.number: head.account_root for head in heads if head.number <= last}


@pytest.mark.slow
@pytest.mark.parametrize("step", [1, 3, 12])
async def test_roots_do_not_depend_on_the_read_batch_size(step: int, tmp_path: Path) -> None:
    live = Watcher(SPEC, Chain())
    one_by_one = await roots(live, live.chain, 11, 1)  # type: ignore[arg-type]
    assert set(range(2, 12)) <= one_by_one.keys()
    store = Store(tmp_path / "index.db")
    late = Watcher(SPEC, Chain(), store=IndexStore(store, SPEC))
    seen = await roots(late, late.chain, 11, step)  # type: ignore[arg-type]
    assert seen.items() <= one_by_one.items()
    assert seen[11] == one_by_one[11]
    again = IndexStore(store, SPEC)
    assert [again.table(at).root for at in (5, 6, 8, 11)] == [
        one_by_one[at] for at in (5, 6, 8, 11)
    ]


async def test_each_unit_is_counted_in_one_vault() -> None:
    watcher = Watcher(SPEC, Chain())
    root_at = await roots(watcher, watcher.chain, 11, 1)  # type: ignore[arg-type]
    want = {5: {ALICE: 50, BOB: 30}, 6: {ALICE: 50, BOB: 37}, 8: {ALICE: 50, BOB: 37}}
    for number, owned in want.items():
        table = watcher.index.at(number, watcher.index.hash_at(number), root_at[number])
        assert table is not None
        found: dict[bytes, int] = {}
        for vault in vaults(SPEC, table):
            for account, _, amount in balances(vault, table):
                found[account] = found.get(account, 0) + amount
        assert found == owned
        assert totals(SPEC, table) == {TOKEN: sum(owned.values())}
    newest = watcher.index.newest
    assert newest is not None
    assert [vault.vault for vault in vaults(SPEC, newest.table)] == [OLD, NEXT, LAST]
