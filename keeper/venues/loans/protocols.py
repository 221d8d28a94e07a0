"""The registry of lending protocols, which the guard, the portfolio and the wallet share.

A protocol has the name of its venue kind. A package adds one with an entry point in the group
`keeper.venues`, whose `Kind` has a `LendingProtocol` as `lending`.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from importlib import import_module
from types import MappingProxyType
from typing import Any

from keeper.bridges.port import BridgeCall
from keeper.chain.port import Call, Chain, Log
from keeper.common.errors import RemoteFault
from keeper.venues.kinds import kind_of
from keeper.venues.loans.market import LendingProtocol
from keeper.venues.loans.position import Position, TokenPosition

BUILT_IN = ("aave_v3", "morpho_blue")
"""Each has a module of its name in this package, which is imported when a venue uses it."""


def lending_protocol(kind: str) -> LendingProtocol | None:
    """Return the protocol of a venue kind, or None if the kind has no loans to guard.

    Raises:
        ValueError: no kind has that name, or its package is broken.
    """
    if kind in BUILT_IN:
        built_in: LendingProtocol = import_module(f"keeper.venues.loans.{kind}").PROTOCOL
        return built_in
    plug_in = kind_of(kind).lending
    if not isinstance(plug_in, LendingProtocol):
        return None

    async def tokens(*arguments: Any) -> list[bytes]:
        with _isolated(kind):
            return list(await plug_in.tokens(*arguments))

    return replace(
        plug_in, open=lambda *arguments: PlugInMarket(kind, plug_in, *arguments), tokens=tokens
    )


@contextmanager
def _isolated(kind: str) -> Iterator[None]:
    """Turn a plug-in's bug into the `ValueError` that callers report for one market."""
    try:
        yield
    except RemoteFault, ValueError:
        raise
    except Exception as error:
        raise ValueError(f"the plug-in {kind} failed: {error!r}") from error


class PlugInMarket:
    """A plug-in's market, whose failures affect only its own accounts. It sells no collateral."""

    dex = None
    routes = MappingProxyType[str, object]({})

    def __init__(
        self, kind: str, protocol: LendingProtocol, spec: Any, chain: Chain, market_id: bytes
    ) -> None:
        self.chain, self.native_price, self._kind = chain, 0, kind
        with _isolated(kind):
            self._market = market = protocol.open(spec, chain, market_id)
            self.contract, self.liquidation_topic = market.contract, market.liquidation_topic

    async def refresh(self, owners: Sequence[bytes], now_s: int) -> bool:
        """Load what `reads` depends on."""
        with _isolated(self._kind):
            return await self._market.refresh(owners, now_s)

    def reads(self, owners: Sequence[bytes]) -> list[Call]:
        """Return the reads. If that fails, there are none, and `positions` gives the cause."""
        try:
            with _isolated(self._kind):
                return list(self._market.reads(owners))
        except ValueError:
            return []

    def positions(
        self, owners: Sequence[bytes], outputs: Sequence[bytes], block_time_s: int
    ) -> list[Position | str]:
        """Decode the outputs of `reads`."""
        with _isolated(self._kind):
            if not outputs:
                self._market.reads(owners)  # raises the cause again
            positions = list(self._market.positions(owners, outputs, block_time_s))
            self.native_price = self._market.native_price
        if len(positions) != len(owners) or not all(
            isinstance(position, Position | str) for position in positions
        ):
            raise ValueError(f"the plug-in {self._kind} did not return one position per owner")
        return positions

    def repay(
        self, owner: bytes, debt: TokenPosition, units: int, below_ppm: int | None
    ) -> BridgeCall:
        """Return the call that repays a debt, unconditionally: the helper has no such function."""
        with _isolated(self._kind):
            call = self._market.repay(owner, debt, units, None)
            if call.to != (debt.contract or self.contract):
                raise ValueError(f"the plug-in {self._kind} must repay at the debt's `contract`")
        return call

    def liquidated(self, log: Log) -> bytes:
        """Return the borrower of a liquidation event."""
        with _isolated(self._kind):
            return self._market.liquidated(log)
