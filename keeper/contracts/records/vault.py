"""Read collateral legs and withdrawal requests from `Vault` records.

Balance(account, token, amount)                          collateral leg of the token's asset
Deposited(account, token, total)                         rising sum of deposits, without migrations
WithdrawRequested(account, token, amount, to, nonce)     a request for keepers to approve
AccountOwner(account, owner)                             the account's owner
Succeeded(successor)                                     balances may now be in the successor

A vault can migrate to a successor. Funds are then in one of the two, never in both. `vaults`
returns one ChainSpec per vault, and a reader of a single vault reads the one that it is given.

Large payments wait in the vault's queue.
"""

from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from itertools import chain as concatenate
from itertools import islice
from typing import Protocol

from keeper.common.abi import word
from keeper.common.hashing import type_hash
from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId
from keeper.contracts.port import Records
from keeper.contracts.records.events import (
    Piece,
    Row,
    address,
    address_at,
    rows,
    unsigned,
    well_formed,
)
from keeper.contracts.records.request_index import cached_index, indexed_accounts, per_piece
from keeper.settings.network import ChainSpec

BALANCE_TOPIC = type_hash("Balance(bytes32,address,uint256)")
DEPOSITED_TOPIC = type_hash("Deposited(bytes32,address,uint256)")
WITHDRAW_REQUESTED_TOPIC = type_hash("WithdrawRequested(bytes32,address,uint256,address,uint64)")
ACCOUNT_OWNER_TOPIC = type_hash("AccountOwner(bytes32,address)")
QUEUED_TOPIC = type_hash("Queued(bytes32,bytes32,address,uint256,uint64)")
FINISHED_TOPIC = type_hash("Finished(bytes32)")
STOPPED_TOPIC = type_hash("Stopped(bytes32)")
EXIT_TOPIC = type_hash("Exit(bytes32,uint64)")
SUCCESSOR_TOPIC = type_hash("Successor(address,uint64)")
SUCCEEDED_TOPIC = type_hash("Succeeded(address)")
_BOUND_TOPIC = type_hash("Bound(address)")
_GUARD_SET_TOPIC = type_hash("GuardSet(address,bool)")
_OUTFLOW_SET_TOPIC = type_hash("OutflowSet(bytes32,uint64,uint256,uint256)")


@dataclass(frozen=True, slots=True)
class WithdrawRequest:
    """The last withdrawal an owner asked for: one per account and token."""

    chain: ChainId
    vault: bytes
    account: bytes
    token: bytes
    amount: int
    to: bytes
    nonce: int


class Events(Protocol):
    """A source of a contract's latest events, such as `Records`."""

    def records(self, address: bytes, topic: bytes) -> Iterator[tuple[tuple[bytes, ...], bytes]]:
        """Yield (indexed topics after the first, data) of one event of one contract, sorted."""


def vaults(spec: ChainSpec, records: Events) -> tuple[ChainSpec, ...]:
    """Return the chain once for each of its vaults, the newest last; none where it has no vault."""
    vault, specs = spec.contract("Vault"), dict[bytes, ChainSpec]()
    while vault is not None and vault not in specs:
        specs[vault] = spec.with_vault(vault) if specs else spec
        successors = [
            indexed for indexed, _ in records.records(vault, SUCCEEDED_TOPIC) if len(indexed) == 1
        ]
        vault = address(successors[0][0]) if successors else None
    return tuple(specs.values())


def balances(spec: ChainSpec, records: Records) -> Iterator[tuple[bytes, bytes, int]]:
    """Yield (account, token, amount) in order, zero amounts left out."""
    for (account, token), data in rows(
        records, spec.contract("Vault"), BALANCE_TOPIC, topics=2, words=1
    ):
        amount = unsigned(data, 0)
        if amount:
            yield account, address(token), amount


def balance(spec: ChainSpec, records: Records, account: bytes, token: bytes) -> int:
    """Return one balance."""
    vault = spec.contract("Vault")
    data = None if vault is None else records.get(vault, BALANCE_TOPIC, account, word(token))
    return 0 if data is None else unsigned(data, 0)


def legs(spec: ChainSpec, records: Records) -> dict[bytes, list[Leg]]:
    """Return the collateral legs in all vaults. Tokens that the chain does not list are ignored."""
    assets = {token.address: token.asset for token in spec.tokens}
    by_account: dict[bytes, list[Leg]] = {}
    for vault in vaults(spec, records):
        for account, token, amount in balances(vault, records):
            if token in assets:
                leg = Leg(spec.id, vault.vault, assets[token], LegKind.COLLATERAL, amount)
                by_account.setdefault(account, []).append(leg)
    return by_account


def withdraw_requests(
    spec: ChainSpec, records: Records, accounts: Container[bytes] | None = None
) -> Iterator[WithdrawRequest]:
    """Yield the open requests of all or some accounts, sorted by account and token."""
    if (vault := spec.contract("Vault")) is not None:
        requests = _open_requests(spec.id, vault, records.records(vault, WITHDRAW_REQUESTED_TOPIC))
        yield from (
            request for request in requests if accounts is None or request.account in accounts
        )


def listed_requests(
    spec: ChainSpec, records: Records, accounts: Collection[bytes]
) -> list[WithdrawRequest]:
    """Return these accounts' open requests for network.json's tokens, without reading others."""
    if (vault := spec.contract("Vault")) is None:
        return []
    requests, pieces = list[WithdrawRequest](), records.pieces(vault, WITHDRAW_REQUESTED_TOPIC)
    for token in spec.tokens:
        index = _request_index(spec.id, vault, token.address)(pieces)
        requests += [index[account] for account in indexed_accounts(index, accounts)]
    return sorted(requests, key=lambda request: (request.account, request.token))


def sampled_requests(
    spec: ChainSpec, records: Records, turn: int, count: int
) -> Iterator[WithdrawRequest]:
    """Yield up to `count` open requests per listed token. Each turn continues after the last."""
    pieces = records.pieces(spec.vault, WITHDRAW_REQUESTED_TOPIC)
    for token in spec.tokens:
        if index := _request_index(spec.id, spec.vault, token.address)(pieces):
            first = turn * count % len(index)
            for account in islice(concatenate(index, index), first, first + min(count, len(index))):
                yield index[account]


def _open_requests(
    chain: ChainId, vault: bytes, request_rows: Iterable[Row]
) -> Iterator[WithdrawRequest]:
    for (account, token), data in well_formed(request_rows, topics=2, words=3):
        if amount := unsigned(data, 0):
            to, nonce = address_at(data, 1), unsigned(data, 2)
            yield WithdrawRequest(chain, vault, account, address(token), amount, to, nonce)


@lru_cache(maxsize=256)
def _request_index(
    chain: ChainId, vault: bytes, token: bytes
) -> Callable[[Iterable[Piece]], Mapping[bytes, WithdrawRequest]]:
    return cached_index(
        lambda piece: {
            request.account: request
            for request in _open_requests(chain, vault, piece)
            if request.token == token
        }
    )


def queued_leaves(records: Records, vault: bytes) -> dict[bytes, tuple[bytes, bytes, int]]:
    """Return leaf → (account, token, amount) of the queued decisions, sorted."""
    queued = {}
    for (leaf, account), data in rows(records, vault, QUEUED_TOPIC, topics=2, words=3):
        ended = (records.get(vault, topic, leaf) for topic in (FINISHED_TOPIC, STOPPED_TOPIC))
        if all(record is None for record in ended):
            queued[leaf] = (account, address_at(data, 0), unsigned(data, 1))
    return queued


def finished_payments(records: Records, vault: bytes) -> Iterator[tuple[bytes, bytes, int]]:
    """Yield (leaf, token, amount) of the decisions that the queue has paid."""
    for (leaf, _), data in rows(records, vault, QUEUED_TOPIC, topics=2, words=3):
        if records.get(vault, FINISHED_TOPIC, leaf) is not None:
            yield leaf, address_at(data, 0), unsigned(data, 1)


def has_outflow_limit(spec: ChainSpec, records: Records, token: bytes) -> bool:
    """Return whether the Breaker contract limits a token's outflow from all of a chain's vaults."""
    breaker = spec.contract("Breaker")
    if breaker is None or records.get(breaker, _OUTFLOW_SET_TOPIC, word(token)) is None:
        return False
    return all(
        records.get(vault.vault, _BOUND_TOPIC, word(breaker)) is not None
        and unsigned(records.get(breaker, _GUARD_SET_TOPIC, word(vault.vault)) or b"", 0)
        for vault in vaults(spec, records)
    )


def finishable_leaves(records: Records, vault: bytes, now: int) -> list[bytes]:
    """Return the queued decisions for which `Vault.finish` can be called now, sorted."""
    waiting = queued_leaves(records, vault)
    queue_rows = rows(records, vault, QUEUED_TOPIC, topics=2, words=3)
    return [leaf for (leaf, _), data in queue_rows if leaf in waiting and unsigned(data, 2) <= now]


def exiting(spec: ChainSpec, records: Records, account: bytes) -> bool:
    """Return whether an account has started an exit from one of the chain's vaults."""
    addresses = [vault.vault for vault in vaults(spec, records)]
    exit_records = [records.get(vault, EXIT_TOPIC, account) for vault in addresses]
    return any(data is not None and unsigned(data, 0) != 0 for data in exit_records)


def exits(spec: ChainSpec, records: Records) -> Mapping[bytes, int]:
    """Return account → earliest exit time of the pending exits, sorted by account."""
    vault = spec.contract("Vault")
    return {} if vault is None else _exit_index(spec.id, vault)(records.pieces(vault, EXIT_TOPIC))


@lru_cache(maxsize=256)
def _exit_index(chain: ChainId, vault: bytes) -> Callable[[Iterable[Piece]], Mapping[bytes, int]]:
    return cached_index(
        lambda piece: {
            account: ready
            for (account,), data in well_formed(piece, topics=1, words=1)
            if (ready := unsigned(data, 0))
        }
    )


def migrating_vaults(spec: ChainSpec, records: Records, now: int) -> Iterator[ChainSpec]:
    """Yield the chain with each vault whose balances anyone can move to a successor.

    `now` is the time by the chain's clock.
    """
    for vault in vaults(spec, records):
        ready_times = [
            unsigned(data, 0)
            for _, data in rows(records, vault.vault, SUCCESSOR_TOPIC, topics=1, words=1)
        ]
        if any(0 < ready <= now for ready in ready_times):
            yield vault


@lru_cache(maxsize=256)
def _sums(vault: ChainSpec) -> Callable[[Iterable[Piece]], list[list[int]]]:
    """Return a function that gives each piece's Σ balances, one for each listed token."""
    column = {token.address: at for at, token in enumerate(vault.tokens)}

    def sums(piece: Piece) -> list[int]:
        amounts = [0] * len(vault.tokens)
        for (_, token), data in well_formed(piece, topics=2, words=1):
            if (listed := token[-20:]) in column:
                amounts[column[listed]] += unsigned(data, 0)
        return amounts

    return per_piece(sums)


def totals(spec: ChainSpec, records: Records) -> dict[bytes, int]:
    """Return listed token → Σ balances + Σ queued, which the chain's vaults must hold; no zeros."""
    amounts = dict.fromkeys((token.address for token in spec.tokens), 0)
    for vault in vaults(spec, records):
        columns = zip(*_sums(vault)(records.pieces(vault.vault, BALANCE_TOPIC)), strict=True)
        for listed, column in zip(spec.tokens, columns, strict=False):
            amounts[listed.address] += sum(column)
        for _, token, amount in queued_leaves(records, vault.vault).values():
            if token in amounts:
                amounts[token] += amount
    return {token: amount for token, amount in sorted(amounts.items()) if amount}
