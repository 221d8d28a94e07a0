"""Find an owner's loans at the configured venues and at the known deployments."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from keeper.bridges.known import chain_name
from keeper.chain.evm.client import EvmChain
from keeper.chain.reads import read
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.transactions.sessions.session import Session
from keeper.venues import morpho_api
from keeper.venues.loans.market import LendingMarket, LendingProtocol, read_outputs
from keeper.venues.loans.position import REPAID_PPM, Position
from keeper.venues.loans.protocols import lending_protocol
from keeper.venues.loans.search import (
    Section,
    known_name,
    logs_about,
    noting,
    on_each_chain,
    venues_on,
)
from keeper.venues.morpho_blue.calls import BORROW_TOPIC, decode_position, position_read
from keeper.venues.morpho_blue.section import MorphoSpec
from keeper.venues.settings import venues_of


@dataclass(slots=True)
class FoundLoans:
    """The positions with debt by owner and `--venue`, and why a chain or venue was not read."""

    loans: dict[tuple[bytes, str], Position] = field(default_factory=dict)
    failures: dict[str, str] = field(default_factory=dict)

    def of(self, owner: bytes) -> dict[str, Position]:
        """Return one owner's loans by `--venue`, the largest first."""
        return {venue: loan for (who, venue), loan in self.loans.items() if who == owner}


@dataclass(slots=True)
class SearchCache:
    """The venues and markets that repeated searches with the same sections load only once.

    Args:
        venues: by chain, with the chain's time at which they were listed.
        markets: by `--venue`.
    """

    venues: dict[ChainId, tuple[dict[str, Section], int]] = field(default_factory=dict)
    markets: dict[str, LendingMarket] = field(default_factory=dict)

    async def read_again(self, venue: str, loan: Position) -> Position:
        """Return a found loan's present state, usually with one call; the old one if that fails."""
        with noting({}, venue):  # the next search reports a lasting failure
            loaded_s = self.venues[loan.chain][1]
            (position,) = await _positions(self.markets[venue], [loan.owner], loaded_s)
            if not isinstance(position, str):
                return position
        return loan


async def find_loans(
    session: Session,
    sections: Mapping[str, Section],
    owners: Sequence[bytes],
    skipped: Collection[tuple[bytes, str]] = (),
    cache: SearchCache | None = None,
) -> FoundLoans:
    """Return some owners' loans. A market is read for all of them at once.

    Args:
        session: has the chains.
        sections: the configured venues.
        owners: the addresses.
        skipped: the (owner, venue) that need not be read.
        cache: that of earlier searches. It is filled in.
    """
    found, known = FoundLoans(), cache or SearchCache()

    async def search_venue(chain: EvmChain, name: str, row: Section) -> None:
        protocol = lending_protocol(str(row.get("kind")))
        if protocol is None:
            return
        spec = venues_of({name: row}, "keeper.toml")[0].parsed
        used = await _market_ids(session, chain, protocol, row, spec, owners)
        for market_id in dict.fromkeys(market_id for _, market_id in used):
            venue = f"{name}/0x{market_id.hex()}" if market_id else name
            asked = [o for o in owners if (o, market_id) in used and (o, venue) not in skipped]
            if not asked:
                continue
            with noting(found.failures, venue):
                market = known.markets.setdefault(venue, protocol.open(spec, chain, market_id))
                step = partial(_positions, market, asked, known.venues[chain.id][1])
                for position in await session.step(step, chain=chain.id):
                    if isinstance(position, str):
                        found.failures[venue] = position
                    elif position.debts:
                        found.loans[position.owner, venue] = position
                    elif position.health_ppm < REPAID_PPM:
                        found.failures[venue] = "a loan owes a token that was not listed"

    async def search(chain: EvmChain) -> None:
        if chain.id not in known.venues:
            head = await session.step(chain.head, chain=chain.id)
            venues = await session.read(chain.id, partial(venues_on, sections=sections))
            known.venues[chain.id] = venues, head.timestamp
        for name, row in known.venues[chain.id][0].items():
            with noting(found.failures, name):
                await search_venue(chain, name, row)

    await on_each_chain(session.chains(), search, found.failures)
    found.loans = dict(sorted(found.loans.items(), key=lambda loan: (-loan[1].debt, loan[0])))
    return found


async def _positions(
    market: LendingMarket, owners: Sequence[bytes], loaded_s: int
) -> list[Position | str]:
    """Read positions. With a constant `loaded_s`, a market reloads only what has changed."""
    await market.refresh(owners, loaded_s)
    while True:
        state = await read(market.chain, market.reads(owners))
        outputs = [result.output if result.ok else b"" for result in state.results]
        positions = market.positions(owners, outputs, state.timestamp)
        if not await market.refresh(owners, loaded_s):
            return positions


async def _market_ids(
    session: Session,
    chain: EvmChain,
    protocol: LendingProtocol,
    row: Section,
    spec: Any,
    owners: Sequence[bytes],
) -> list[tuple[bytes, bytes]]:
    """Return (owner, market id) of the markets in which an owner may have a loan."""
    if not protocol.has_markets:
        return [(owner, b"") for owner in owners]
    if isinstance(spec, MorphoSpec):
        return await _morpho_markets(session, chain, row, spec, owners)
    used: list[tuple[bytes, bytes]] = []
    if protocol.survey is None:
        raise ValueError("its plug-in cannot list an owner's markets")
    for owner in owners:
        survey = partial(protocol.survey, spec, chain, owner, (), "")
        used += [(owner, one) for one in (await session.step(survey, chain=chain.id)).market_ids]
    return used


async def _morpho_markets(
    session: Session, chain: EvmChain, row: Section, spec: MorphoSpec, owners: Sequence[bytes]
) -> list[tuple[bytes, bytes]]:
    """Read the owners' debts in all markets. Without a list of them, search `Borrow` events."""
    listed = None
    if known_name(row):  # most endpoints refuse a query over all blocks, so the list comes first
        fetch = partial(morpho_api.list_markets, morpho_api.MORPHO_API, chain.id, with_debt=True)
        with suppress(RemoteFault):
            listed = await session.step(fetch, waits=False)
    if listed is None:
        logs = await logs_about(session, chain, BORROW_TOPIC, *owners, contract=spec.blue)
        return [(log.topics[2][12:], log.topics[1]) for log in logs]
    asked = [(owner, market_id) for market_id in listed for owner in owners]
    reads = [position_read(spec.blue, market_id, owner) for owner, market_id in asked]

    async def read_debts() -> list[tuple[bytes, bytes]]:
        outputs = await read_outputs(chain, reads)
        if not all(outputs):
            cause = "a position at Morpho Blue was not returned"
            raise RemoteFault(chain_name(chain.id), Reason.MALFORMED, cause)
        return [one for one, row in zip(asked, outputs, strict=True) if decode_position(row).shares]

    return await session.step(read_debts, chain=chain.id) if reads else []
