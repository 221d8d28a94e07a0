"""The light client's trusted state: how it starts from a bootstrap and how it is stored.

    trusted root + bootstrap ─▶ from_bootstrap ─▶ TrustedState ─▶ LightClient ─▶ TrustedState
                                                       ▲                             │
                                                       └─── TrustStore (a row per chain) ◀┘

The trusting period is the greatest header age that the client builds on.

A restart continues from the stored state, so the configured root may become older than the trusting
period while the node runs. `LightClient` checks the age of the stored state. A row belongs to one
trusted root, so configuring another root starts again. An equivocation is stored too, so that a
restart does not restore trust in a committee that signed twice.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from keeper.chain.light_client.merkle import is_valid_branch, sha256
from keeper.chain.light_client.spec import BeaconSpec, ForbiddenUpdate, require
from keeper.chain.light_client.ssz import (
    PUBKEY_SIZE,
    BadEncoding,
    Bootstrap,
    LightHeader,
    SyncCommittee,
    Update,
    decode_header,
    decode_update,
)
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.units import ChainId


@dataclass(frozen=True, slots=True)
class Equivocation:
    """Two headers of one slot, each signed by two thirds of a committee."""

    first: Update
    second: Update


@dataclass(frozen=True, slots=True)
class TrustedState:
    """A header that is proven final, the committee of its period, and the next one if known."""

    finalized: LightHeader
    current: SyncCommittee
    next: SyncCommittee | None = None
    equivocation: Equivocation | None = None


def from_bootstrap(spec: BeaconSpec, trusted_root: bytes, bootstrap: Bootstrap) -> TrustedState:
    """Return the state at a block that the operator trusts.

    Args:
        spec: the beacon chain's constants.
        trusted_root: a beacon block root from a source that the operator trusts.
        bootstrap: the beacon node's untrusted bootstrap for that root.

    Raises:
        ForbiddenUpdate: the bootstrap does not belong to that block.
    """
    header, committee = bootstrap.header, bootstrap.committee
    require(
        header.beacon.root() == trusted_root,
        Reason.UNTRUSTED_ROOT,
        f"block {header.beacon.root().hex()}, trusted is {trusted_root.hex()}",
    )
    require(
        committee.size == spec.committee_size, Reason.WRONG_COMMITTEE, f"{committee.size} members"
    )
    spec.validate_header(header, "bootstrap")
    index = spec.indices(header.beacon.slot).current_committee
    require(
        is_valid_branch(committee.root, bootstrap.branch, index, header.beacon.state_root),
        Reason.WRONG_COMMITTEE,
        "the bootstrap's committee is not the one in that block's state",
    )
    return TrustedState(header, committee)


_VERSION = 1
# `first` and `second` are the two updates of an equivocation, or empty.
_TABLE = """CREATE TABLE light_client (
    chain INTEGER PRIMARY KEY, source BLOB NOT NULL, header BLOB NOT NULL, current BLOB NOT NULL,
    next BLOB NOT NULL, first BLOB NOT NULL, second BLOB NOT NULL)"""


class TrustStore:
    """The stored trusted state of one chain.

    Args:
        store: the node's database.
        chain: the execution chain's id.
        spec: the beacon chain's constants.
        trusted_root: the configured root. A row stored under another root is ignored.
    """

    def __init__(self, store: Store, chain: ChainId, spec: BeaconSpec, trusted_root: bytes) -> None:
        self._store, self._chain, self._spec = store, chain, spec
        self._source = sha256(spec.genesis_validators_root + trusted_root)
        store.table("light_client", _VERSION, _TABLE)

    def save(self, state: TrustedState) -> None:
        """Store the state. Only an equivocation is synced to disk; the rest can be proven again."""
        equivocation = state.equivocation
        with self._store.durable() if equivocation else self._store.cached() as rows:
            rows.execute(
                "INSERT OR REPLACE INTO light_client VALUES (?, ?, ?, ?, ?, ?, ?)",
                (
                    *(self._chain, self._source, state.finalized.encode(), state.current.raw),
                    b"" if state.next is None else state.next.raw,
                    *(
                        (equivocation.first.encode(), equivocation.second.encode())
                        if equivocation
                        else (b"", b"")
                    ),
                ),
            )

    def load(self) -> TrustedState | None:
        """Return the state stored under this root, or None.

        Raises:
            BadEncoding: the row is corrupt.
        """
        rows = self._store.read(
            "SELECT header, current, next, first, second FROM light_client"
            " WHERE chain = ? AND source = ?",
            (self._chain, self._source),
        )
        return self._state(rows[0]) if rows else None

    def _state(self, row: Sequence[bytes]) -> TrustedState:
        header, current, following, first, second = row
        finalized, size = decode_header(header), self._spec.committee_size
        committee_bytes = PUBKEY_SIZE * (size + 1)
        try:
            self._spec.validate_header(finalized, "stored header")
        except ForbiddenUpdate as error:
            raise BadEncoding(error.detail) from error
        if len(current) != committee_bytes or len(following) not in (0, committee_bytes):
            raise BadEncoding(f"a stored committee does not have {size} members")
        return TrustedState(
            finalized,
            SyncCommittee(current),
            SyncCommittee(following) if following else None,
            Equivocation(decode_update(first, size), decode_update(second, size))
            if first
            else None,
        )
