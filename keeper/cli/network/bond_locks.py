"""Find the locks that keep a bond from being withdrawn.

Anyone can submit a sealed award to `Bonds.lock`, and the lock stays until somebody calls `unlock`
with its task. No event names that task, so it is taken from the input of the locking transaction.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.chain.log_ranges import read_logs
from keeper.chain.port import Call
from keeper.chain.rpc import Rpc, malformed
from keeper.common.abi import word
from keeper.contracts import encode_call
from keeper.contracts.records.bonds import BOND_TOPIC
from keeper.contracts.records.events import address_at, unsigned

SEARCHED_WORDS = 256
"""The words of an input that are tried as a task. A direct call of `lock` is shorter."""


@dataclass(frozen=True, slots=True)
class BondLocks:
    """A keeper's locks.

    Args:
        amounts: the locked wei of each task that was found.
        transactions: the locking transactions, first those whose input shows no locked task.
    """

    amounts: dict[bytes, int]
    transactions: list[bytes]


async def find_locks(
    hub: EvmChain, *, contract: bytes, keeper: bytes, first: int, known: Sequence[bytes]
) -> BondLocks:
    """Return the locks among the `known` tasks, and those that were made from block `first` on."""
    head = (await hub.head()).ref

    async def locked(tasks: Sequence[bytes]) -> dict[bytes, int]:
        calls = [Call(contract, encode_call("Bonds", "locks", task)) for task in tasks]
        # The words of a lock are: keeper, amount, awards, until.
        return {
            task: unsigned(lock.output, 1)
            for task, lock in zip(tasks, await hub.calls(calls, head), strict=True)
            if lock.ok and address_at(lock.output, 0) == keeper
        }

    locks = BondLocks(await locked(known), [])
    for transaction in await _locking_transactions(hub, contract, keeper, first, head.number):
        found = await locked(await hub.endpoints.first_answer(partial(_input_words, transaction)))
        locks.amounts.update(found)
        locks.transactions.insert(len(locks.transactions) if found else 0, transaction)
    return locks


async def _locking_transactions(
    hub: EvmChain, contract: bytes, keeper: bytes, first: int, last: int
) -> list[bytes]:
    """Return the transactions that have raised the locked amount since it was last zero."""
    topics = [codec.to_hex(BOND_TOPIC), codec.to_hex(word(keeper))]
    query = {"address": codec.to_hex(contract), "topics": topics}
    transactions: list[bytes] = []
    before = 0
    for log in await read_logs(hub.endpoints, query, first, last, partial(codec.logs, hub.id)):
        locked = unsigned(log.data, 1)  # the words are: amount, locked, status
        if locked > before:
            transactions.append(log.transaction)
        elif not locked:
            transactions.clear()
        before = locked
    return list(dict.fromkeys(transactions))


async def _input_words(transaction: bytes, rpc: Rpc) -> list[bytes]:
    """Return the distinct words after a transaction's selector, or none if it is pruned."""
    answer = await rpc.call("eth_getTransactionByHash", [codec.to_hex(transaction)])
    try:
        arguments = codec.data(answer["input"])[4:] if answer else b""
    except (KeyError, TypeError, ValueError) as error:
        raise malformed(rpc.name, f"a transaction lacks its input: {error}") from error
    count = min(len(arguments) // 32, SEARCHED_WORDS)
    return sorted({arguments[32 * at : 32 * (at + 1)] for at in range(count)})
