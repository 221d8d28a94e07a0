"""Challenge a queued large decision whose snapshot names a block that its chain never had.

The header under the same root lists the block of each chain that the decision is based on (the
cut).

    leaf ─┐                                  header.cut ─▶ block of this chain, number and hash
          ├─ under one sealed root ─ header ─┘                       ≠ the chain's own history
                                                          └─▶ Vault.challenge puts the balance back

Anyone can submit the challenge while the decision waits in its vault. It needs no keeper, and no
seal other than the challenged one.
"""

from collections.abc import Sequence

from keeper.common.crypto.merkle import merkle_proof
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.contracts.calls import SealTuple
from keeper.contracts.port import Call
from keeper.snapshot.header import SnapshotHeader, cut_bytes, header_values


def challenge_call(
    chain: ChainId,
    vault: bytes,
    header: SnapshotHeader,
    leaves: Sequence[bytes],
    seal: SealTuple,
    leaf: bytes,
) -> Call:
    """Return the call that challenges a queued decision.

    Args:
        chain: chain of the vault.
        vault: where the decision waits.
        header: the snapshot it was sealed with.
        leaves: the leaves under the root in order, the header's first.
        seal: of the root.
        leaf: the decision.

    Raises:
        ValueError: the decision is not under this root, or the snapshot has no block of the chain.
    """
    chains = [ref.chain for ref in header.cut]
    data = encode_call(
        "Vault",
        "challenge",
        seal,
        list(merkle_proof(leaves, leaves.index(leaf))),
        leaf,
        list(merkle_proof(leaves, 0)),
        header_values(header),
        cut_bytes(header.cut),
        chains.index(chain),
    )
    return Call(chain, vault, data)
