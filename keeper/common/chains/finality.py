"""The time to finality of known chains and their testnets.

Finality advances in steps, so one measurement can be a third below the next.

Sources:
    Ethereum and Gnosis finalize after two to three epochs, of 384 s and 80 s.
    A rollup's block is final when its batch is final on Ethereum. Circle's "Required Block
    Confirmations" gives 13 to 19 minutes. The longest time allows three more for a late batch.
    The other chains finalize within seconds. Their longest time is an assumption.
    Linea is left out, because the time to its proofs varies by hours.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Finality:
    """The age of a chain's final block: on average, and just before a step on an ordinary day."""

    usual_s: int
    longest_s: int


_ETHEREUM, _ROLLUP = Finality(960, 1_152), Finality(960, 1_320)
_GNOSIS, _SECONDS = Finality(200, 240), Finality(8, 30)
FINALITY: dict[int, Finality] = {
    chain: finality
    for finality, chains in (
        (_ETHEREUM, (1, 11_155_111, 560_048)),  # Ethereum, Sepolia, Hoodi
        (_ROLLUP, (10, 11_155_420)),  # OP Mainnet, OP Sepolia
        (_ROLLUP, (8453, 84_532)),  # Base, Base Sepolia
        (_ROLLUP, (42_161, 421_614)),  # Arbitrum One, Arbitrum Sepolia
        (_GNOSIS, (100, 10_200)),  # Gnosis, Chiado
        (_SECONDS, (56, 97)),  # BNB Smart Chain and its testnet
        (_SECONDS, (137, 80_002)),  # Polygon, Amoy
        (_SECONDS, (9745, 9746)),  # Plasma and its testnet
        (_SECONDS, (43_114, 43_113)),  # Avalanche, Fuji
    )
    for chain in chains
}
"""By chain id."""
TESTNETS = frozenset(
    (97, 9746, 10_200, 43_113, 80_002, 84_532, 421_614, 560_048, 11_155_111, 11_155_420)
)
"""The testnets among them."""
LOCAL_CHAINS = frozenset({1_337, *range(31_337, 32_000)})
"""The ids of geth's and anvil's development chains, and of devnets."""
