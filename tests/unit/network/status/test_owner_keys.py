"""Owners' public keys are recovered from their transactions and checked against the account."""

from types import SimpleNamespace
from typing import Any

import pytest
import trio
from eth_account import Account

from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.sender_recovery import signer_key
from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.chain.port import BlockRef, Log
from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId
from keeper.contracts.records.compaction import COMPACTION_TOPIC
from keeper.contracts.records.vault import ACCOUNT_OWNER_TOPIC, BALANCE_TOPIC
from keeper.flows.standing.margin_table import AccountOwner, address_of
from keeper.network.status.owner_keys import OwnerKeyStore
from keeper.settings.network import account_id
from tests.support.models.sealed_accounts import trader
from tests.support.models.snapshots import CHAIN, SPEC, VAULT

TO = "0x" + "11" * 20
ACCESS = [{"address": TO, "storageKeys": ["0x" + "22" * 32]}]
COMMON = {"nonce": 7, "gas": 90_000, "to": TO, "value": 5, "data": "0xabcdef"}


def rpc_transaction(fields: dict[str, Any]) -> dict[str, Any]:
    """Return a signed transaction as `eth_getTransactionByHash` has it."""
    signed = Account.sign_transaction(fields, trader(1).secret)
    names = {"data": "input"}
    rows = {names.get(k, k): hex(v) if isinstance(v, int) else v for k, v in fields.items()}
    return {**rows, "v": hex(signed.v), "r": hex(signed.r), "s": hex(signed.s)}


@pytest.mark.parametrize(
    "fields",
    [
        {**COMMON, "gasPrice": 9, "chainId": 31501},
        {**COMMON, "gasPrice": 9},
        {**COMMON, "type": 1, "gasPrice": 9, "chainId": 1, "accessList": ACCESS},
        {**COMMON, "type": 2, "maxPriorityFeePerGas": 0, "maxFeePerGas": 9, "chainId": 1},
    ],
)
def test_the_key_is_read_from_every_type(fields: dict[str, Any]) -> None:
    assert signer_key(rpc_transaction(fields)) == trader(1).public_key.format()


def test_a_node_may_name_the_parity_alone() -> None:
    """Newer transaction types may omit the deprecated field `v`."""
    fields = {"type": 2, "maxPriorityFeePerGas": 0, "maxFeePerGas": 9, "chainId": 1}
    row = rpc_transaction({**COMMON, **fields})
    row["yParity"] = row.pop("v")
    assert signer_key(row) == trader(1).public_key.format()


def test_an_unknown_transaction_type_has_no_key() -> None:
    assert signer_key({"type": "0x3", "v": "0x0"}) is None
    assert signer_key({"type": "0x7e", "sourceHash": "0x"}) is None, "a rollup's deposit"


@pytest.mark.parametrize("row", [{}, {"type": "0x2"}, [], "0x", {"type": "0x0", "v": None}])
def test_a_missing_transaction_is_an_endpoint_fault(row: Any) -> None:
    with pytest.raises(ValueError, match=r"."):
        signer_key(row)


class Node:
    """An endpoint that has one transaction, or none any more."""

    name = "node"

    def __init__(self, row: dict[str, Any] | None) -> None:
        self.row = row

    async def batch(self, requests: Any) -> list[Any]:
        return [self.row for _ in requests]


async def test_one_endpoint_that_has_the_transaction_is_enough() -> None:
    """An account is looked up once, so a lagging or pruned endpoint must not decide alone."""
    row = rpc_transaction({**COMMON, "gasPrice": 9})
    for nodes in ([Node(None), Node(row)], [Node(row), Node(None)]):
        chain = EvmChain(CHAIN, nodes)  # type: ignore[arg-type]
        assert await chain.signers([bytes(32)]) == (trader(1).public_key.format(),)
    assert await EvmChain(CHAIN, [Node(None)]).signers([bytes(32)]) == (None,)  # type: ignore[list-item]


class Vault:
    """A chain whose vault saw some first deposits."""

    def __init__(self, rows: list[tuple[bytes, bytes, bytes]]) -> None:
        self.rows, self.asked = rows, 0

    async def history(self, _: Any, first: int, last: BlockRef, topics: Any) -> tuple[Log, ...]:
        self.asked += 1
        ref = BlockRef(CHAIN, BlockNumber(5), bytes(32))
        return tuple(
            Log(
                ref,
                0,
                keccak(account),
                VAULT,
                (ACCOUNT_OWNER_TOPIC, account, owner.rjust(32, b"\0")),
                b"",
            )
            for account, owner, _ in self.rows
        )

    async def signers(self, transactions: list[bytes]) -> tuple[bytes, ...]:
        keys = {keccak(account): key for account, _, key in self.rows}
        return tuple(keys[tx_hash] for tx_hash in transactions)


async def test_only_a_key_that_owns_the_account_is_kept(autojump_clock: Any) -> None:
    alice, bob = (trader(number).public_key.format() for number in (1, 2))
    own_account = account_id(SPEC.id, address_of(alice), 2)
    other = account_id(SPEC.id, address_of(bob), 0)
    chain = Vault([(own_account, address_of(alice), alice), (other, address_of(bob), alice)])
    newest = SimpleNamespace(table=EMPTY_TABLE, number=9, hash=bytes(32))
    watcher: Any = SimpleNamespace(index=SimpleNamespace(newest=newest))
    store = Store(":memory:")
    book = OwnerKeyStore(SPEC, store, {ChainId(CHAIN): chain}, {ChainId(CHAIN): watcher})
    with trio.move_on_after(35):
        await book.run()
    assert book.owners == {own_account: AccountOwner(alice, 2)}
    assert chain.asked == 1, "no block is read twice"
    again = OwnerKeyStore(SPEC, store, {}, {})
    assert again.owners == book.owners

    snapshots = SPEC.chain(CHAIN).contract("Snapshots") or b""
    balance = IndexedLog(VAULT, (BALANCE_TOPIC, own_account, bytes(32)), b"\1" * 32)
    for day, (logs, kept) in enumerate((([balance], 1), ([], 0)), 1):
        compaction = IndexedLog(snapshots, (COMPACTION_TOPIC,), day.to_bytes(32, "big"))
        newest.table = EMPTY_TABLE.apply([*logs, compaction])
        with trio.move_on_after(1):
            await book.run()
        assert len(book.owners) == len(OwnerKeyStore(SPEC, store, {}, {}).owners) == kept


async def test_a_new_account_has_its_key_before_the_next_poll(autojump_clock, nursery):
    key = trader(1).public_key.format()
    account, chain = account_id(SPEC.id, address_of(key), 0), Vault([])
    newest = SimpleNamespace(table=EMPTY_TABLE, number=9, hash=bytes(32))
    watcher = SimpleNamespace(index=SimpleNamespace(newest=newest))
    book = OwnerKeyStore(SPEC, Store(":memory:"), {CHAIN: chain}, {CHAIN: watcher})
    nursery.start_soon(book.run)
    for _ in range(3):
        await trio.sleep(1.1)
        newest.number += 1
    assert chain.asked == 1, "blocks without a new account wait for the poll"

    chain.rows.append((account, address_of(key), key))
    topics = ACCOUNT_OWNER_TOPIC, account, address_of(key).rjust(32, b"\0")
    newest.table = EMPTY_TABLE.apply([IndexedLog(VAULT, topics, b"")])
    await trio.sleep(0.5)
    assert book.owners == {account: AccountOwner(key, 0)}
