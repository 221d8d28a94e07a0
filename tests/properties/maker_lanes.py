"""A network whose makers offer a direct lane, and a route through another chain."""

from keeper.common.units import ChainId, symbol
from keeper.flows.offers import MakerOffer
from keeper.route.graph import Place
from keeper.settings.network import ChainSpec, NetworkSpec, Token
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET

USDC, WETH = symbol("USDC"), symbol("WETH")
CHAINS = tuple(ChainId(at) for at in (1, 2, 3))
OWNER, ACCOUNT = b"\x0a" * 20, b"\x0b" * 32


def chain(at: ChainId) -> ChainSpec:
    contracts = (("Escrow", bytes([at]) * 20), ("Vault", bytes([10 + at]) * 20))
    return ChainSpec(at, contracts, (Token(USDC, bytes([20 + at]) * 20, 6),))


NETWORK = NetworkSpec(
    b"\x01" * 32,
    0,
    500,
    CHAINS[0],
    tuple(map(chain, CHAINS)),
    Parameters.devnet(CHAINS).encode(),
    rule_set=RULE_SET,
)
HERE, THERE = Place(CHAINS[0], USDC), Place(CHAINS[2], USDC)
ENDS = ((1, 3), (1, 2), (2, 3))


def offers(fees: list[int]) -> list[MakerOffer]:
    """Return maker offers for the direct lane and for both lanes through the second chain."""
    return [
        MakerOffer(bytes([30 + at]) * 20, ChainId(start), ChainId(end), USDC, fee, 10_000, 20_000)
        for at, fee in enumerate(fees)
        for start, end in (ENDS[at % len(ENDS)],)
    ]
