"""`keeper doctor`: report how much of each venue's debt is behind auctioned price feeds.

An auction is a property of the market and no fault of the keeper, so every finding is a note.
"""

from functools import partial
from typing import Any

from keeper.chain.evm.client import EvmChain
from keeper.common.errors import FlowkeeperError, RemoteFault
from keeper.liquidator.dashboard import auction_text
from keeper.liquidator.services import KIND
from keeper.node.doctor.finding import Finding, note
from keeper.settings.config import Config
from keeper.transactions.request import Mode
from keeper.transactions.sessions.session import Session
from keeper.venues.settings import VenueSpec, open_venue, venues_of


async def examine(session: Session, config: Config, reported: Any = None) -> list[Finding]:
    """Return a finding for each lending venue. `reported` is the /status of a running keeper."""
    desks = reported.get("desks") if isinstance(reported, dict) else None
    rows = {row["venue"]: row for row in desks or () if row.get("auctioned_ppm") is not None}
    try:
        specs = venues_of(config.venues, str(config.home / "keeper.toml"))
    except FlowkeeperError as error:
        return [note("liquidator", f"auctions were not checked: {error}")]
    findings = []
    for spec in specs if Mode(config.mode_of(KIND)) is not Mode.OFF else ():
        if not spec.liquidate or spec.chain not in config.endpoints:
            continue
        try:
            row = rows.get(spec.name) or await session.read(spec.chain, partial(_measure, spec))
        except (FlowkeeperError, RemoteFault, ValueError) as error:
            findings.append(note("liquidator", f"{spec.name}: auctions were not checked: {error}"))
        else:
            findings += [note("liquidator", f"{spec.name}: {auction_text(row)}")] if row else []
    return findings


async def _measure(spec: VenueSpec, chain: EvmChain) -> dict[str, Any]:
    """Return the keys of a venue's status that describe its auctions, if it has a book."""
    from keeper.liquidator.auction_share import sample_auctioned_ppm  # these import NumPy
    from keeper.liquidator.reaction import measure_timing
    from keeper.venues.lending.indexed import IndexedVenue

    venue = await open_venue(spec, chain, keeper=bytes(20))
    if not isinstance(venue, IndexedVenue):
        return {}
    timing = await measure_timing(chain)
    return {
        "auctioned_ppm": await sample_auctioned_ppm(chain, venue, spec.first_block),
        "auctioned_reaction_ms": timing.reaction_ms(spec.speed, auctioned=True),
    }
