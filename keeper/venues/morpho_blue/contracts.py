"""The addresses of a Morpho Blue venue, which the guard and the liquidator share."""

from dataclasses import dataclass

from keeper.venues.swaps.uniswap_v3 import Dex


@dataclass(frozen=True, slots=True)
class MorphoContracts:
    """The contracts and the allowlist from the venue's section in keeper.toml.

    Args:
        blue: Morpho Blue.
        oracle: an AaveOracle for dollar prices.
        coin: the wrapped native token.
        dollar: a stablecoin that serves as an intermediate token of Uniswap paths, or empty.
        dex: where collateral is sold.
        markets, vaults: the allowlist; if both are empty, every market is only watched.
        factory: the PreLiquidationFactory, or empty.
    """

    blue: bytes
    oracle: bytes
    coin: bytes
    dollar: bytes
    dex: Dex
    markets: frozenset[bytes] = frozenset()
    vaults: tuple[bytes, ...] = ()
    factory: bytes = b""
