"""Serialise and verify the table of all accounts' margins in one view, with the owners' keys.

`keeper trade solvency` proves with a ring signature that its signer has an account with a minimum
equity and health factor (the `SolvencyStatement`). It picks from this table the accounts
(candidates) among which the proof hides its signer.

A node serves the whole table at `/margins`, so that a request does not reveal an account. The table
is untrusted: the margins must hash to the sealed root, and a candidate's key must hash to the owner
from which the account id is derived.

A view's margins form a Merkle tree (the watch tree), whose root is sealed: signed with the
committee's threshold key.
"""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import batched
from typing import Any

from keeper.common.crypto.merkle import merkle_root
from keeper.common.hashing import keccak
from keeper.common.storage.files import parse_json
from keeper.flows.standing.statement import SolvencyStatement
from keeper.margin.audit.proof import SealedFact, Value, dumps, fault, loads
from keeper.margin.tree import WATCH_TYPE, watch_leaf
from keeper.settings.network import account_id
from keeper.snapshot.seals import is_sealed
from p2p.frost.group import SECP256K1_GROUP as GROUP

FORMAT, VERSION = "flowkeeper-margins", 1
MAX_BYTES = 1 << 26
"""The size limit of a margin table, enough for 100,000 accounts with their keys."""
MIN_OWNERS = 16
"""The minimum number of owners among the candidates, both to create and to accept a proof."""
MIN_GROUP = 128
"""The candidates are halved by owner while both halves keep this many owners."""
ROWS_PER_PART = 1_000
"""The rows that are encoded in one step of about 4 ms."""
MAX_INDEX = 256
"""The number of account indices searched per owner. Wallets use the first few."""


@dataclass(frozen=True, slots=True)
class MarginRow:
    """One account's leaf: equity, initial (`imr`) and maintenance (`mmr`) margin in µUSD."""

    account: bytes
    equity: int
    imr: int
    mmr: int
    health_ppm: int

    def leaf(self, epoch: int) -> bytes:
        """Return the leaf under the watch root."""
        return watch_leaf(self.account, self.equity, self.imr, self.mmr, self.health_ppm, epoch)


@dataclass(frozen=True, slots=True)
class AccountOwner:
    """An account's owner: a compressed public key, and the index among its accounts."""

    key: bytes
    index: int

    def account(self, network: bytes) -> bytes:
        """Return the id of the account."""
        return account_id(network, address_of(self.key), self.index)


@dataclass(frozen=True, slots=True)
class MarginTable:
    """The margin table of a view.

    Args:
        sealed: the first row with its Merkle proofs up to the seal; all rows share its header.
        rows: sorted by account ID, in the order of the tree's leaves.
        owners: by account, as reported by the node; verify an entry before using it.
        leaves: the leaf of each row.
    """

    sealed: SealedFact
    rows: tuple[MarginRow, ...]
    owners: Mapping[bytes, AccountOwner]
    leaves: tuple[bytes, ...] = ()


def address_of(key: bytes) -> bytes:
    """Return the address of a compressed public key.

    Raises:
        ValueError: the bytes are not a valid key.
    """
    x, y = GROUP.coordinates(GROUP.decode(key))
    return keccak(x.to_bytes(32, "big") + y.to_bytes(32, "big"))[12:]


def index_of(network: bytes, owner: bytes, account: bytes) -> int | None:
    """Return the account's index among the owner's accounts, or None if it is not the owner's."""
    matches = (i for i in range(MAX_INDEX) if account_id(network, owner, i) == account)
    return next(matches, None)


def json_parts(
    sealed: SealedFact, rows: Iterable[MarginRow], owners: Mapping[bytes, AccountOwner]
) -> Iterator[str]:
    """Yield the JSON that a node serves, in parts. It names only the owners of these rows."""

    def members(container: object) -> str:
        return json.dumps(container, separators=(",", ":"))[1:-1]

    head = {"format": FORMAT, "version": VERSION, "sealed": json.loads(dumps(sealed))}
    yield "{" + members(head) + ',"rows":['
    owner_parts = []
    for number, part in enumerate(batched(rows, ROWS_PER_PART, strict=False)):
        values = [(it.account.hex(), it.equity, it.imr, it.mmr, it.health_ppm) for it in part]
        known = ((it.account, owners[it.account]) for it in part if it.account in owners)
        owner_parts.append(members({a.hex(): (it.key.hex(), it.index) for a, it in known}))
        yield ("," if number else "") + members(values)
    yield '],"owners":{' + ",".join(filter(None, owner_parts)) + "}}"


def parse_table(text: str) -> MarginTable:
    """Parse a margin table and verify that its margins are sealed.

    Raises:
        ValueError: the table is malformed or does not match the seal.
    """
    body = parse_json(text)
    try:
        if (body["format"], body["version"]) != (FORMAT, VERSION):
            raise ValueError("another format or version")
        sealed = loads(json.dumps(body["sealed"]))
        rows = tuple(parse_row(row) for row in body["rows"])
        owners = {
            bytes.fromhex(account): AccountOwner(bytes.fromhex(key), int(index))
            for account, (key, index) in body["owners"].items()
        }
    except (KeyError, TypeError, AttributeError, ValueError) as error:
        raise ValueError(f"not a margin table: {error}") from error
    problem, leaves = header_fault(sealed), tuple(row.leaf(sealed.epoch) for row in rows)
    if problem is None and merkle_root(leaves) != watch_root(sealed):
        problem = "the margins are not those that the committee sealed"
    if problem is not None:
        raise ValueError(problem)
    return MarginTable(sealed, rows, owners, leaves)


def parse_row(values: Sequence[Any]) -> MarginRow:
    """Parse one JSON row.

    Raises:
        ValueError, TypeError: the row is malformed.
    """
    account, *numbers = values
    raw = bytes.fromhex(account)
    if len(raw) != 32 or [type(number) for number in numbers] != [int] * 4:
        raise ValueError("a row is an account and four whole numbers")
    return MarginRow(raw, *numbers)


def header_fault(sealed: SealedFact) -> str | None:
    """Return why a leaf and its proofs are not a sealed margin of a view, or None."""
    if sealed.tree != "watch" or sealed.fact.type != WATCH_TYPE:
        return "the sealed fact is not the header of the margin table"
    return fault(sealed, is_sealed)


def watch_root(sealed: SealedFact) -> Value:
    """Return the root of the margins in the view's header."""
    assert sealed.header is not None, "header_fault was asked before"
    return sealed.header.value("watch")


def candidates(table: MarginTable, statement: SolvencyStatement, signer: bytes) -> list[int]:
    """Return the rows to hide among: one qualifying account per owner, the signer's included.

    Owners are grouped by the hash of their key, so every owner on the list would get the same list,
    however many accounts it has. The list changes little from view to view, so two files of one
    owner reveal little more than one.

    Raises:
        ValueError: the signer has no qualifying account, or too few other owners have one.
    """
    first_row: dict[bytes, int] = {}
    for at, row in enumerate(table.rows):
        if row.account in table.owners and statement.holds(row.equity, row.health_ppm):
            first_row.setdefault(table.owners[row.account].key, at)
    if signer not in first_row:
        raise ValueError(
            "the signer has no account in this view that meets the claim; claim less, or run"
            " `keeper trade solvency ask` again if the view is older than your deposit"
        )
    owners = _anonymity_group(signer, list(first_row))
    if len(owners) < MIN_OWNERS:
        raise ValueError(
            f"only {len(owners)} owners have accounts that meet the claim, "
            f"and {MIN_OWNERS} are needed for anonymity; claim less"
        )
    return [first_row[owner] for owner in owners]


def _anonymity_group(signer: bytes, owners: list[bytes]) -> list[bytes]:
    hashes = {owner: int.from_bytes(keccak(owner), "big") for owner in owners}
    for bit in range(256):
        half = [owner for owner in owners if not (hashes[owner] ^ hashes[signer]) >> bit & 1]
        if min(len(half), len(owners) - len(half)) < MIN_GROUP:
            break
        owners = half
    return owners
