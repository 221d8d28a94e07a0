"""`keeper venue export` and `keeper venue import`: a venue's borrowers as a text file.

A keeper finds borrowers by scanning the chain's logs. An imported list can replace that scan.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Annotated

import typer

from keeper.chain.evm.client import EvmChain
from keeper.cli.common.keeper_api import start_remedy
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import session_of
from keeper.cli.common.output import Home, JsonFlag, console, print_value
from keeper.common.errors import ConfigError, RemoteFault, UnreachableError, as_config_error
from keeper.common.storage.files import read_file
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.liquidator import borrower_file
from keeper.liquidator.borrower_file import ListSource
from keeper.liquidator.borrowers import BorrowerSet
from keeper.liquidator.indexer import POSITIONS_PER_BATCH
from keeper.liquidator.position_store import PositionStore
from keeper.settings import config
from keeper.venues import deployments
from keeper.venues.aave_v3.section import AaveSpec
from keeper.venues.block_reader import BlockReader
from keeper.venues.lending.indexed import IndexedVenue
from keeper.venues.morpho_blue.section import MorphoSpec
from keeper.venues.settings import VenueSpec, open_venue, venues_of
from policies.data.table_reader import table_text

VenueName = Annotated[
    str,
    typer.Argument(help="The venue's name in keeper.toml, or a deployment such as aave_v3@base."),
]


async def on_chain[T](
    settings: config.Config, chain: ChainId, work: Callable[[EvmChain], Awaitable[T]]
) -> T:
    """Run a step on one of the home's chains.

    Raises:
        UnreachableError: no endpoint responds.
    """
    try:
        return await session_of(settings).read(chain, work)
    except RemoteFault as fault:
        raise UnreachableError(
            f"chain {chain} cannot be read: {fault}",
            where=f"[chains.{chain}] of {settings.home / 'keeper.toml'}",
            remedy="check its rpc setting; `keeper doctor` tries every endpoint",
        ) from fault


def spec_of(settings: config.Config, name: str) -> VenueSpec:
    """Return a configured venue.

    Raises:
        ConfigError: there is none of that name.
    """
    section, where = deployments.section_name(name, settings.venues), settings.home / "keeper.toml"
    if section not in settings.venues:
        known = ", ".join(settings.venues) or "none; add one with `keeper venue add`"
        raise ConfigError(f"there is no venue {name!r}", where=str(where), remedy=f"known: {known}")
    return venues_of({section: settings.venues[section]}, str(where))[0]


def _contract(spec: VenueSpec) -> bytes:
    if isinstance(spec.parsed, AaveSpec):
        return spec.parsed.market.pool
    if isinstance(spec.parsed, MorphoSpec):
        return spec.parsed.blue
    raise ConfigError(
        f"{spec.name} is not a venue of Aave v3 or Morpho Blue",
        remedy="other kinds find their borrowers by the scan only",
    )


def _print_counts(title: str, counts: dict[str, int], as_json: bool) -> None:
    text = {**counts, "scanned": f"up to block {counts['scanned']:,}"}
    print_value(title, counts if as_json else text, as_json=as_json)


def export_borrowers(
    venue: VenueName,
    file: Annotated[Path, typer.Argument(help="The text file to create; it must not exist.")],
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Write the borrowers that this keeper has found to a file. The keeper may be running."""
    settings = config.load(home.resolve())
    spec = spec_of(settings, venue)
    contract = _contract(spec)
    if not settings.store_file.exists():
        raise ConfigError("this keeper has not run yet", remedy=start_remedy(settings.home))
    with closing(Store(settings.store_file, read_only=True)) as store:
        borrowers = BorrowerSet(store, spec.name, spec.first_block)
    try:
        with file.open("x", encoding="ascii") as out:
            origin = ListSource(spec.chain, contract, borrowers.scanned)
            out.writelines(borrower_file.lines_of(borrowers, origin))
    except OSError as error:
        raise ConfigError(f"cannot write the list: {error.strerror}", where=str(file)) from error
    counts = {"borrowers": len(borrowers), "scanned": borrowers.scanned}
    _print_counts(f"Wrote {file}", counts, as_json)


@asynchronous
async def import_borrowers(
    venue: VenueName,
    file: Annotated[Path, typer.Argument(help="One address per line; CSV works too.")],
    home: Home = Path(),
    complete_to: Annotated[
        int | None,
        typer.Option(min=0, help="The list is complete up to this block: do not scan before it."),
    ] = None,
    as_json: JsonFlag = False,
) -> None:
    """Check a list of borrowers on chain, and add those with debt. Stop the keeper first."""
    settings = config.load(home.resolve())
    spec = spec_of(settings, venue)
    contract = _contract(spec)
    remedy = "docs/how-to/add-a-venue.md shows the format"
    with as_config_error(ValueError, OSError, where=str(file), remedy=remedy):
        text = table_text(read_file(file, borrower_file.MAX_BYTES))
        # A key is a borrower's address, which at Morpho follows a market's id or a contract.
        keys, origin = borrower_file.parse(text, with_markets=isinstance(spec.parsed, MorphoSpec))
    if origin is not None and (origin.chain, origin.contract) != (spec.chain, contract):
        raise ConfigError(
            f"the list is of contract 0x{origin.contract.hex()} on chain {origin.chain},"
            f" but {spec.name} is 0x{contract.hex()} on chain {spec.chain}",
            where=str(file),
        )
    with closing(Store(settings.store_file)) as store:
        store.hold_write_lock()
        with as_config_error(ValueError, where=f"[venues.{spec.name}]"):
            counts = await on_chain(
                settings, spec.chain, lambda chain: _check(chain, spec, store, keys, complete_to)
            )
    _print_counts(f"Imported {file}", counts, as_json)
    if origin is not None and complete_to is None and not as_json:
        console().print(f"If you trust the list, --complete-to {origin.scanned} skips the scan.")


async def _check(
    chain: EvmChain, spec: VenueSpec, store: Store, keys: Sequence[bytes], complete_to: int | None
) -> dict[str, int]:
    """Read each position, and store those with debt. One without debt is found when it borrows."""
    venue = await open_venue(spec, chain, keeper=bytes(20))
    assert isinstance(venue, IndexedVenue), "Aave and Morpho venues index their positions"
    borrowers = BorrowerSet(store, spec.name, spec.first_block)
    positions = PositionStore(store, spec.name)
    # The book holds the venue's positions in memory, and its `changes` are those to be saved.
    head, book = await chain.head(), venue.book
    if complete_to is not None and complete_to > head.ref.number:
        raise ValueError(f"--complete-to {complete_to} is beyond the head, {head.ref.number}")
    with_debt = invalid = 0
    for first in range(0, len(keys), POSITIONS_PER_BATCH):
        batch = keys[first : first + POSITIONS_PER_BATCH]
        unknown = await venue.refresh(batch, BlockReader(chain, await chain.head()))
        # `packed` is empty without debt. A 40-byte key is a Morpho pre-liquidation contract and
        # a borrower who has opted in to its early, partial liquidations. Such a position is kept
        # even without debt, because no later event names it.
        tracked = [
            key for key in batch if book.packed(key) or (len(key) == 40 and key not in unknown)
        ]
        book.changes = {key: book.changes[key] for key in tracked}
        borrowers.add(tracked, None)
        positions.save(book)
        with_debt += sum(bool(book.packed(key)) for key in tracked)
        invalid += len(unknown)
        if len(keys) > POSITIONS_PER_BATCH:
            console(err=True).print(f"checked {first + len(batch):,} of {len(keys):,}", end="\r")
    if complete_to is not None and not with_debt:
        raise ValueError(
            f"no listed position has debt ({len(keys):,} checked), so --complete-to would hide"
            " every borrower; check that the file lists this venue's borrowers"
        )
    borrowers.add((), complete_to)
    return {
        "listed": len(keys),
        "with_debt": with_debt,
        "without_debt": len(keys) - with_debt - invalid,
        "unknown_market": invalid,
        "scanned": borrowers.scanned,
    }
