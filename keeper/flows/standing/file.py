"""Create and verify an anonymous proof of solvency: a claim, candidates and a ring signature.

    seal ◀─ header ◀─ watch root ◀─ multiproof  ◀─ candidates' margins, each meeting the claim
                                                   └ keys ◀─ ring signature ─ statement

It proves that the owner of one candidate account signed a claim about its equity and health factor,
without revealing which one (`keeper trade solvency`).
Verification is offline and needs only the file and the committee's group key.

The watch root in that header is the Merkle root of all accounts' margins.
"""

import base64
import json
from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Any

from keeper.common.crypto.ecdsa import public_key_of
from keeper.common.crypto.merkle import multiproof, multiproof_root
from keeper.common.storage.files import parse_json
from keeper.flows.standing import ring
from keeper.flows.standing.margin_table import (
    MIN_OWNERS,
    AccountOwner,
    MarginRow,
    MarginTable,
    candidates,
    header_fault,
    parse_row,
    watch_root,
)
from keeper.flows.standing.ring import RingProof
from keeper.flows.standing.statement import SolvencyStatement
from keeper.margin.audit.proof import SealedFact, dumps, loads
from keeper.settings.network import NetworkSpec

FORMAT = "flowkeeper-standing"
UNNAMED_VERSION, NAMED_VERSION = 1, 2
"""Version 2 also signs the name of the party that presents the file, and the reader's challenge."""
MAX_CANDIDATES = 4_096
"""A limit that bounds the verifier's work. Candidate selection never reaches it."""
MAX_ACCOUNTS = 1 << 20
"""The most leaves in the tree of margins, because contracts accept proofs of up to 20 nodes."""
WORD_BYTES = 32


@dataclass(frozen=True, slots=True)
class RingCandidate:
    """A candidate account, and the index (`place`) of its margin in the tree of margins.

    `owner` is the owner's public key, and the index of this account among that owner's accounts.
    """

    place: int
    row: MarginRow
    owner: AccountOwner


@dataclass(frozen=True, slots=True)
class AccountStatement:
    """Everything that a verifier needs apart from the group key.

    Args:
        sealed: one leaf under the same header, with its Merkle proofs up to the seal.
        accounts: how many margins the view sealed.
        candidates: sorted by their index in the tree of margins.
        nodes: the multiproof of their margins.
        ring: the ring signature: the ECDSA nonce point (`point`), the first challenge (`start`),
            and one response per key (`answers`).
    """

    statement: SolvencyStatement
    sealed: SealedFact
    accounts: int
    candidates: tuple[RingCandidate, ...]
    nodes: tuple[bytes, ...]
    ring: RingProof

    @property
    def keys(self) -> list[bytes]:
        """The candidates' public keys, in their order."""
        return [candidate.owner.key for candidate in self.candidates]


def prove(
    table: MarginTable,
    statement: SolvencyStatement,
    signature: bytes,
    random_below: Callable[[int], int],
) -> AccountStatement:
    """Return a proof of a statement that does not reveal its signer.

    Args:
        table: the margins of the statement's view.
        statement: the statement that the wallet signed.
        signature: r ‖ s ‖ v.
        random_below: returns a cryptographically random number below its argument.

    Raises:
        ValueError: the signature is for another statement or owner, or too few owners qualify.
    """
    # Wallets give v as 0 or 1, or as 27 or 28.
    signer = public_key_of(statement.digest(), signature[:64] + bytes([27 + signature[64] % 27]))
    if signer is None:
        raise ValueError("the signature is invalid")
    indices = candidates(table, statement, signer.format())
    rows = [table.rows[index] for index in indices]
    chosen = tuple(
        RingCandidate(index, row, table.owners[row.account])
        for index, row in zip(indices, rows, strict=True)
    )
    if any(
        candidate.owner.account(statement.network) != candidate.row.account for candidate in chosen
    ):
        raise ValueError("the node returned keys that do not own their accounts; use another node")
    keys = [candidate.owner.key for candidate in chosen]
    return AccountStatement(
        statement,
        table.sealed,
        len(table.leaves),
        chosen,
        multiproof(table.leaves, indices),
        ring.prove(statement.digest(), signature, keys, random_below),
    )


def fault(file: AccountStatement, group_key: int) -> str | None:
    """Return the reason why a file is invalid, or None if it proves its statement."""
    try:
        return _fault(file, group_key)
    except (ValueError, OverflowError) as error:
        return f"the file is malformed: {error}"


def _fault(file: AccountStatement, group_key: int) -> str | None:
    sealed, claim, ring_members = file.sealed, file.statement, file.candidates
    problem = header_fault(sealed)
    if problem is not None:
        return problem
    if sealed.group_key != group_key:
        return "it is sealed by another key than the one you trust"
    if (claim.network, claim.view) != (sealed.network, sealed.view):
        return "the statement is about another network or view"
    if len(set(file.keys)) < MIN_OWNERS:
        return f"fewer than {MIN_OWNERS} owners are candidates, so the signer could be identified"
    leaves = {candidate.place: candidate.row.leaf(sealed.epoch) for candidate in ring_members}
    accounts = {candidate.row.account for candidate in ring_members}
    if not len(leaves) == len(accounts) == len(ring_members):
        return "a candidate is listed twice"
    if multiproof_root(file.accounts, leaves, file.nodes) != watch_root(sealed):
        return "a candidate's margin is not what the committee sealed"
    for candidate in ring_members:
        if not claim.holds(candidate.row.equity, candidate.row.health_ppm):
            return "a candidate's margin is not as claimed"
        if candidate.owner.account(claim.network) != candidate.row.account:
            return "a candidate's key does not own its account"
    if not ring.verify(file.ring, claim.digest(), file.keys):
        return "none of the candidates made this statement"
    return None


def sealed_at(file: AccountStatement, network: NetworkSpec) -> int:
    """Return the unix time of a verified file's view, by the network's clock.

    Raises:
        ValueError: `network` (the descriptor, network.json) is not the statement's network.
    """
    if network.id != file.statement.network:
        raise ValueError("the statement is about another network than the descriptor")
    assert file.sealed.header is not None, "the file was verified"
    tick = file.sealed.header.value("tick")
    assert isinstance(tick, int)
    return (network.genesis_time_ms + tick * network.tick_ms) // 1_000


def identify_signer(file: AccountStatement, signature: bytes) -> RingCandidate | None:
    """Return the signer's candidate, for an auditor to whom the owner reveals the signature."""
    if ring.nonce_point(signature) != file.ring.point:
        return None
    candidate_index = ring.signer_index(file.statement.digest(), signature, file.keys)
    return None if candidate_index is None else file.candidates[candidate_index]


def file_text(file: AccountStatement) -> str:
    """Return the file: JSON, its long runs of bytes in base64."""
    claim = {name: value for name, value in asdict(file.statement).items() if value != ""}
    body = {
        "format": FORMAT,
        "version": NAMED_VERSION if file.statement.is_named else UNNAMED_VERSION,
        "statement": {k: v.hex() if isinstance(v, bytes) else v for k, v in claim.items()},
        "sealed": json.loads(dumps(file.sealed)),
        "accounts": file.accounts,
        "candidates": [  # imr and mmr are the initial and maintenance margin requirements
            [c.place, c.row.account.hex(), c.row.equity, c.row.imr, c.row.mmr, c.row.health_ppm,
             c.owner.index]
            for c in file.candidates
        ],
        "keys": _to_base64(file.keys),
        "nodes": _to_base64(file.nodes),
        "point": file.ring.point.hex(),
        "start": f"{file.ring.start:064x}",
        "answers": _to_base64([answer.to_bytes(WORD_BYTES, "big") for answer in file.ring.answers]),
    }  # fmt: skip
    return json.dumps(body, separators=(",", ":"), ensure_ascii=False) + "\n"


def read_file(text: str) -> AccountStatement:
    """Parse a file without verifying it.

    Raises:
        ValueError: the file is malformed or has too many candidates.
    """
    try:
        body = parse_json(text)
        if body["format"] != FORMAT or body["version"] not in (UNNAMED_VERSION, NAMED_VERSION):
            raise ValueError("another format or version")
        rows, keys = body["candidates"], _from_base64(body["keys"], WORD_BYTES + 1)
        if not len(rows) == len(keys) <= MAX_CANDIDATES:
            raise ValueError("each candidate needs one key, and their number is limited")
        if not 0 < body["accounts"] <= MAX_ACCOUNTS:
            raise ValueError("the number of accounts is out of range")
        claim = body["statement"]
        return AccountStatement(
            SolvencyStatement(
                bytes.fromhex(claim["network"]),
                claim["view"],
                claim["equity_usd"],
                claim["health_percent"],
                claim["reader"],
                bytes.fromhex(claim["secret_hash"]),
                claim.get("holder", ""),
                claim.get("challenge", ""),
            ),
            loads(json.dumps(body["sealed"])),
            body["accounts"],
            tuple(_candidate(row, key) for row, key in zip(rows, keys, strict=True)),
            tuple(_from_base64(body["nodes"], WORD_BYTES)),
            RingProof(
                bytes.fromhex(body["point"]),
                int(body["start"], 16),
                tuple(
                    int.from_bytes(raw, "big") for raw in _from_base64(body["answers"], WORD_BYTES)
                ),
            ),
        )
    except (KeyError, TypeError, AttributeError, ValueError) as error:
        raise ValueError(f"not a statement of account: {error}") from error


def _candidate(row: list[Any], key: bytes) -> RingCandidate:
    place, *values, index = row
    if type(place) is not int or type(index) is not int:
        raise TypeError("a candidate's position and index must be integers")
    return RingCandidate(place, parse_row(values), AccountOwner(key, index))


def _to_base64(parts: list[bytes] | tuple[bytes, ...]) -> str:
    return base64.b64encode(b"".join(parts)).decode()


def _from_base64(text: str, size: int) -> list[bytes]:
    raw = base64.b64decode(text, validate=True)
    if len(raw) % size:
        raise ValueError("the data is truncated")
    return [raw[at : at + size] for at in range(0, len(raw), size)]
