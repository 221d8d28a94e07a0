"""Find an owner's loans at the configured venues and at the known deployments."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from keeper.chain.evm.client import EvmChain
from keeper.common.errors import RemoteFault
from keeper.guard.discovery.search import (
    Section,
    known_name,
    logs_about,
    noting,
    on_each_chain,
    venues_on,
)
from keeper.guard.loans.protocols import lending_protocol
from keeper.guard.market import LendingProtocol, read_position
from keeper.guard.position import Position
from keeper.transactions.session import Session
from keeper.venues import morpho_api
from keeper.venues.morpho_blue.calls import BORROW_TOPIC
from keeper.venues.morpho_blue.section import MorphoSpec
from keeper.venues.settings import venues_of


@dataclass(slots=True)
class FoundLoans:
    """The positions with debt by their `--venue`, and why a chain or venue was not read."""

    loans: dict[str, Position] = field(default_factory=dict)
    failures: dict[str, str] = field(default_factory=dict)


async def find_loans(session: Session, sections: Mapping[str, Section], owner: bytes) -> FoundLoans:
    """Return an owner's loans, the largest first."""
    found = FoundLoans()

    async def search_venue(chain: EvmChain, name: str, row: Section) -> None:
        protocol = lending_protocol(str(row.get("kind")))
        if protocol is None:
            return
        spec = venues_of({name: row}, "keeper.toml")[0].parsed
        for market_id in await _market_ids(session, chain, protocol, row, spec, owner):
            venue = f"{name}/0x{market_id.hex()}" if market_id else name
            with noting(found.failures, venue):
                read = partial(read_position, protocol.open(spec, chain, market_id), owner)
                position = await session.step(read, chain=chain.id)
                if position.debts:
                    found.loans[venue] = position

    async def search(chain: EvmChain) -> None:
        await session.step(chain.head, chain=chain.id)  # a chain that is down is named only once
        for name, row in (
            await session.read(chain.id, partial(venues_on, sections=sections))
        ).items():
            with noting(found.failures, name):
                await search_venue(chain, name, row)

    await on_each_chain(session.chains(), search, found.failures)
    found.loans = dict(sorted(found.loans.items(), key=lambda loan: (-loan[1].debt, loan[0])))
    return found


async def _market_ids(
    session: Session,
    chain: EvmChain,
    protocol: LendingProtocol,
    row: Section,
    spec: Any,
    owner: bytes,
) -> Sequence[bytes]:
    if not protocol.has_markets:
        return (b"",)
    if isinstance(spec, MorphoSpec):
        # Most endpoints refuse a query over all blocks, so Morpho's API comes first.
        if known_name(row):
            with suppress(RemoteFault):
                url = morpho_api.MORPHO_API
                find = partial(morpho_api.find_morpho_markets, url, chain.id, owner)
                return await session.step(find, waits=False)
        logs = await logs_about(session, chain, BORROW_TOPIC, owner, spec.blue)
        return list(dict.fromkeys(log.topics[1] for log in logs))
    if protocol.survey is None:
        raise ValueError("its plug-in cannot list an owner's markets")
    survey = partial(protocol.survey, spec, chain, owner, (), "")
    return (await session.step(survey, chain=chain.id)).market_ids
