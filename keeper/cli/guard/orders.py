"""`keeper guard confirm`, `revoke`, `export` and `serve`: manage or execute signed orders."""

from pathlib import Path
from typing import Annotated

import msgspec
import typer
from eth_utils.address import to_checksum_address

from keeper.cli.common import reload
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import print_progress, whole_session_of
from keeper.cli.common.output import Home, console, print_json
from keeper.cli.guard.options import Address, OneVenue
from keeper.cli.guard.owner_wallet import (
    DEFAULT_PORT,
    Browser,
    KeyFile,
    OwnerWallet,
    Port,
)
from keeper.common.errors import ConfigError, UnreachableError
from keeper.common.formatting import chain_name
from keeper.common.hex_input import parse_address_option
from keeper.common.text import printable
from keeper.guard.known_loan import KnownLoan
from keeper.guard.margin.delta_advice import sold_size
from keeper.guard.margin.group_status import GroupStatus
from keeper.guard.margin.store import MarginStore
from keeper.guard.orders.condition import condition_text
from keeper.guard.orders.model import ProtectionOrder
from keeper.guard.orders.typed_data import digest
from keeper.guard.portfolio.view import size_text
from keeper.guard.service import Guard
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.copies import exported_accounts
from keeper.guard.setup.facts import is_stop_loss
from keeper.guard.setup.pairs import named_group
from keeper.guard.setup.revocation import Revocation
from keeper.guard.setup.search import stored_intent
from keeper.guard.setup.text import loan_row, publication_warnings
from keeper.settings.editing import change_settings
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.addresses import account_addresses
from keeper.venues.loans.position import find_token
from keeper.venues.loans.protocols import BUILT_IN

PAIR_ID_LENGTH = 18
"""A text of at most this length is taken for a pair's id, and not for an address."""


@asynchronous
async def confirm(
    address: Annotated[str, typer.Argument(help="The owner's address, or a pair's id or leg.")],
    venue: OneVenue = "",
    home: Home = Path(),
) -> None:
    """Confirm that a signed stop loss is for today's loan. It needs no signature.

    If the price is at or below the stop, a running keeper then closes the loan at once.
    With a pair whose sides match, confirm that you have sold the coins that have left it.
    """
    guard = GuardContext(home, whole_session_of)
    if ":" in address or len(address) <= PAIR_ID_LENGTH:
        if venue:
            raise ConfigError("a pair has no single venue", where="--venue", remedy="leave it out")
        await confirm_sale(guard, address)
        return
    accounts = guard.accounts(address, venue)
    with guard.open_database() as store:
        stored, stops = store.signed_orders(), {}
        for account in accounts:
            orders = filter(is_stop_loss, (signed.order for signed in stored.get(account.key, ())))
            if own := [order for order in orders if isinstance(order, ProtectionOrder)]:
                stops[account] = own
        if not stops:
            remedy = "sign one with `keeper guard add --stop-loss`"
            raise ConfigError("there is no signed stop loss", where="ADDRESS", remedy=remedy)
        if len(stops) > 1:
            remedy = f"name one of {', '.join(account.venue for account in stops)}"
            raise ConfigError("several loans have a stop loss", where="--venue", remedy=remedy)
        account, own = stops.popitem()
        if (position := await guard.position(account)).is_repaid:
            remedy = "confirm the stop loss after you have borrowed"
            raise ConfigError("the loan has no debt", where=account.venue, remedy=remedy)
        if not (own := [order for order in own if find_token(position.debts, order.token)]):
            remedy = "sign a new stop loss with `keeper guard add --stop-loss`"
            raise ConfigError("the loan owes another token now", where=account.venue, remedy=remedy)
        for order in own:
            store.save_known_loan((account.key, digest(order)), KnownLoan.of(position, order.token))
        for clause in publication_warnings(stored_intent(store, account.owner).of(account.venue)):
            print_progress(f"warning: {clause}")
    console().print(printable(": ".join(loan_row(position))), markup=False)
    for order in own:
        console().print(printable(f"Confirmed: {condition_text(order, position)}."), markup=False)


@asynchronous
async def revoke(
    address: Address,
    browser: Browser = False,
    key: KeyFile = None,
    port: Port = DEFAULT_PORT,
    home: Home = Path(),
) -> None:
    """Cancel all orders of an address, with one transaction on each chain, and their allowances.

    It also cancels orders that this keeper does not have, so every run revokes anew. Without
    --browser or --key, the transactions are printed. The accounts stay under guard.
    """
    guard, owner = GuardContext(home, whole_session_of), parse_address_option(address, "ADDRESS")
    with guard.open_database() as store:
        if (payer := stored_intent(store, owner).payer) != owner:
            command = f"keeper guard revoke {to_checksum_address(payer)}"
            print_progress(f"warning: the orders of its payer stay valid until `{command}`")
    wallet = OwnerWallet.of(owner, browser, port, key)
    with guard.open_database() as store, guard.user_errors():
        revocation = Revocation(guard, store, owner, wallet)
        is_done = await revocation.run()
    if is_done:
        places = ", ".join(map(chain_name, sorted(revocation.covered))) or "no chain"
        console().print(f"the orders of {to_checksum_address(owner)} are revoked on {places}")
        console(err=True).print(
            "note: another home's unwind orders stay valid if they are for the first helper"
            " contract, or for a pool that this home does not know; see"
            " docs/how-to/sign-orders.md"
        )


def export(address: Address, home: Home = Path()) -> None:
    """Print an address's accounts and orders as JSON, for `add --orders` on a second keeper."""
    guard, owner = GuardContext(home), parse_address_option(address, "ADDRESS")
    print_json(msgspec.to_builtins(exported_accounts(guard, owner)))


def serve(
    venues: Annotated[
        list[str] | None,
        typer.Option(
            "--venue", help="A deployment to add to keeper.toml, such as aave_v3@base; repeat it."
        ),
    ] = None,
    off: Annotated[bool, typer.Option("--off", help="Stop serving them.")] = False,
    home: Home = Path(),
) -> None:
    """Execute the orders that other borrowers have published, and earn their fees.

    It applies to the Aave and Morpho venues in keeper.toml. The operator account pays the gas and
    earns the fees. None of the keeper's tokens are used.
    """
    guard = GuardContext(home)
    for venue in venues or ():
        guard.propose_section(venue)
    served = [name for name, row in guard.settings.venues.items() if row.get("kind") in BUILT_IN]
    if not (served or off):
        raise ConfigError(
            "keeper.toml has no venue of Aave v3 or Morpho Blue",
            where="--venue",
            remedy="name one from `keeper venue list`, as in --venue aave_v3@base",
        )
    guard.write_venues(print_progress)
    change = {"guard": {"serve_published": not off}}
    outcome = reload.apply(change_settings(guard.settings.home, change))
    sender = account_addresses(guard.settings)[SenderRole.URGENT]
    text = (
        "Published orders are not served."
        if off
        else f"Published orders are served at {', '.join(served)}. The operator account,"
        f" {to_checksum_address(sender)}, needs gas there."
    )
    console().print(f"{text} {outcome}", markup=False)


async def confirm_sale(guard: GuardContext, name: str) -> None:
    """Read a pair's venues, and record the sale of the coins that are missing now."""
    with guard.open_database() as store:
        group = named_group(store, name)

    async def status_of(running: Guard) -> GroupStatus:
        for leg in group.legs:
            if (account := running.status_of(leg.account)) and account.error:
                raise UnreachableError(account.error, remedy="repeat the command later")
        return next(one for one in running.hedging.statuses if one.group.id == group.id)

    status = await guard.inspect(status_of)
    try:
        size = sold_size(status)
    except ValueError as error:
        remedy = "match the sides, check `keeper guard pairs`, and repeat the command"
        raise ConfigError(str(error), where=group.name, remedy=remedy) from error
    if not size:
        text = (
            f"The guard has no record of missing coins for {group.name}. It can miss coins that"
            " left while you changed the other side, so compare the sizes with what you hold."
        )
        console().print(text, markup=False)
        return
    with guard.open_database() as store:
        MarginStore(store.database).confirm_sale(status.group, size)
    sold = size_text(size, group.underlying).lstrip("+")
    console().print(f"Confirmed: you have sold the {sold} that left {group.name}.", markup=False)
