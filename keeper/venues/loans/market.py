"""Define the interface of one lending market on an EVM chain.

An adapter does not read positions itself. It lists its reads and decodes their outputs, so that all
markets of a chain, the keeper's balances and the bridge arrivals share one RPC call.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Protocol

from keeper.bridges.port import BridgeCall
from keeper.chain.port import Call, Chain, Log
from keeper.chain.reads import read
from keeper.venues.loans.position import Position, TokenPosition
from keeper.venues.swaps.uniswap_v3 import Dex


class LendingMarket(Protocol):
    """A set of loans that share contracts, such as an Aave pool or a Morpho market."""

    @property
    def chain(self) -> Chain:
        """The chain of the market."""
        ...

    @property
    def contract(self) -> bytes:
        """The contract that takes repayments and logs liquidations, unless a debt names one."""
        ...

    @property
    def dex(self) -> Dex | None:
        """The Uniswap deployment where the guard can sell collateral to repay debt, if any."""
        ...

    @property
    def routes(self) -> Mapping[str, Any]:
        """The venue's `routes` table in `keeper.toml`: more ways to sell, such as aggregators."""
        ...

    @property
    def native_price(self) -> int:
        """The native token's price in 10**-8 USD at the last reading; 0 if it is unknown."""
        ...

    @property
    def liquidation_topic(self) -> bytes:
        """The first topic of its liquidation event."""
        ...

    async def refresh(self, owners: Sequence[bytes], now_s: int) -> bool:
        """Load what `reads` depends on, if it is missing or outdated; return whether it was.

        Raises:
            RemoteFault: the chain cannot be read.
            ValueError: the contracts are not this kind of market.
        """
        ...

    def reads(self, owners: Sequence[bytes]) -> list[Call]:
        """Return the reads that show the owners' positions."""
        ...

    def positions(
        self, owners: Sequence[bytes], outputs: Sequence[bytes], block_time_s: int
    ) -> list[Position | str]:
        """Decode the outputs of `reads`. A position that cannot be read gives the reason."""
        ...

    def repay(
        self, owner: bytes, debt: TokenPosition, units: int, below_ppm: int | None
    ) -> BridgeCall:
        """Return the call that repays at most `units`, only below health `below_ppm` if given.

        A `BridgeCall` is any unsigned transaction; no bridge is involved.
        """
        ...

    def liquidated(self, log: Log) -> bytes:
        """Return the borrower of a liquidation event, or nothing if it is of another market."""
        ...


@dataclass(frozen=True, slots=True)
class Survey:
    """The markets in which an owner may have a loan, and its deposits that are not collateral."""

    market_ids: Sequence[bytes] = (b"",)
    deposits: Sequence[TokenPosition] = ()


@dataclass(frozen=True, slots=True)
class LendingProtocol:
    """How the guard, the portfolio and the wallet use one kind of venue.

    Each function first takes the venue's parsed section and its chain.

    Args:
        open: (…, market id) → the market. Without `has_markets`, the id is empty.
        tokens: (…, ids of the guarded markets) → the tokens that the wallet looks for.
        survey: (…, owner, the market ids that the user named, the URL of `--url`) → what the
            portfolio reads. Without it, the portfolio reads the named markets, or the only one.
        has_markets: a venue has many markets, which users name as VENUE/0xID.
    """

    open: Callable[[Any, Chain, bytes], LendingMarket]
    tokens: Callable[[Any, Chain, Sequence[bytes]], Awaitable[Sequence[bytes]]]
    survey: Callable[[Any, Chain, bytes, Sequence[bytes], str], Awaitable[Survey]] | None = None
    has_markets: bool = False


async def read_outputs(chain: Chain, calls: Sequence[Call]) -> list[bytes]:
    """Make view calls at the latest block. A call that fails has an empty output."""
    return [result.output if result.ok else b"" for result in (await read(chain, calls)).results]


async def read_position(market: LendingMarket, owner: bytes) -> Position:
    """Read one position.

    Raises:
        RemoteFault: the chain cannot be read.
        ValueError: the market does not report it.
    """
    now_s = (await market.chain.head()).timestamp
    while True:
        await market.refresh([owner], now_s)
        answer = await read(market.chain, market.reads([owner]))
        outputs = [result.output if result.ok else b"" for result in answer.results]
        (position,) = market.positions([owner], outputs, now_s)
        if not await market.refresh([owner], now_s):
            if isinstance(position, str):
                raise ValueError(position)
            return replace(position, block=answer.number)
