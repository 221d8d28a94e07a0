"""Copy an owner's orders to a second keeper."""

import json
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
from eth_utils.address import to_checksum_address

from keeper.common.errors import ConfigError, as_config_error
from keeper.common.formatting import chain_name
from keeper.common.storage.files import read_text
from keeper.common.timing.clock import CLOCK
from keeper.guard.known_loan import KnownLoan
from keeper.guard.orders.model import Order, ProtectionOrder, SignedProtectOrder
from keeper.guard.orders.typed_data import digest, dumps, loads
from keeper.guard.rescue import GuardedAccount, GuardSettings
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.facts import is_sale, is_stop_loss
from keeper.guard.setup.intent import LoanIntent
from keeper.guard.setup.search import loan_of, stored_intent
from keeper.guard.setup.text import date_text
from keeper.guard.store import GuardStore
from keeper.venues.loans.search import known_name

MAX_FILE_BYTES = 1 << 20
"""A file of orders has about 2,000 bytes for each."""


class ExportedAccount(msgspec.Struct, frozen=True, omit_defaults=True):
    """One guarded account in a file of orders. A known deployment's `venue` is KIND@PLACE."""

    account: str
    venue: str
    floor_ppm: int
    target_ppm: int
    daily_limit_uusd: int
    orders: list[dict[str, Any]]
    stop_shares: dict[str, tuple[int, int]] = {}
    """By digest of a stop loss, the shares and the highest shares of its `KnownLoan`."""

    @property
    def settings(self) -> GuardSettings:
        """Its floor, target and limit."""
        return GuardSettings(self.floor_ppm, self.target_ppm, self.daily_limit_uusd)


def owners_orders(
    store: GuardStore, accounts: Sequence[GuardedAccount]
) -> list[SignedProtectOrder[Order]]:
    """Return the orders that the accounts' owners and payers have signed, each once."""
    stored = store.signed_orders()
    payers = {one.owner: intent.payer for one in accounts if (intent := store.intent(one.owner))}
    return list(
        dict.fromkeys(
            signed
            for account in accounts
            for signed in stored.get(account.key, ())
            if signed.order.terms.owner in (account.owner, payers.get(account.owner))
        )
    )


def exported_accounts(guard: GuardContext, owner: bytes) -> list[ExportedAccount]:
    """Return an owner's accounts that have orders.

    Raises:
        ConfigError: there is none.
    """
    with guard.open_database() as store:
        known = store.known_loans()
        orders = {
            account: owners_orders(store, [account])
            for account in store.guarded_accounts()
            if account.owner == owner
        }
    exported = []
    for account, signed in orders.items():
        section, slash, market = account.venue.partition("/")
        venue = (known_name(guard.settings.venues.get(section, {})) or section) + slash + market
        settings, digests = account.settings, (digest(one.order) for one in signed)
        shares = {
            key.hex(): (loan.shares, loan.highest_shares)
            for key in digests
            if (loan := known.get((account.key, key))) and loan.shares
        }
        exported.append(
            ExportedAccount(
                to_checksum_address(owner), venue, settings.floor_ppm, settings.target_ppm,
                settings.daily_limit, [json.loads(dumps(one)) for one in signed], shares,
            )
        )  # fmt: skip
    if not any(orders.values()):
        raise ConfigError(
            f"{to_checksum_address(owner)} has no orders at this keeper",
            where="ADDRESS",
            remedy="`keeper guard add ADDRESS --browser` signs them",
        )
    return [account for account in exported if account.orders]


def read_orders(
    path: Path, owner: bytes
) -> Mapping[str, tuple[ExportedAccount, list[SignedProtectOrder[Order]]]]:
    """Return the account and the orders of each venue in a file of `keeper guard export`.

    Raises:
        ConfigError: it is another file, or has the orders of another address.
    """
    try:
        text = read_text(path.expanduser(), MAX_FILE_BYTES)
        by_venue = {
            row.venue: (row, [loads(json.dumps(order)) for order in row.orders])
            for row in msgspec.json.decode(text, type=list[ExportedAccount])
        }
        orders = [one.order for _, some in by_venue.values() for one in some]
        loans = [order for order in orders if isinstance(order, ProtectionOrder)]
        payers = {order.terms.owner for order in loans if order.loan.borrower == owner}
        if not orders or {order.terms.owner for order in orders} - {owner, *payers}:
            raise ValueError(f"its orders are not those of {to_checksum_address(owner)}")
    except (OSError, ValueError, RecursionError, msgspec.DecodeError) as error:
        raise ConfigError(
            f"cannot read the orders: {error}",
            where=str(path),
            remedy="write the file with `keeper guard export ADDRESS` on the first keeper",
        ) from error
    return by_venue


def usable_copies(
    guard: GuardContext, account: GuardedAccount, orders: Sequence[SignedProtectOrder[Order]]
) -> list[SignedProtectOrder[Order]]:
    """Return the copied orders that this keeper can use, and warn of the others.

    Raises:
        ConfigError: it can use none.
    """
    keeper, usable, causes = guard.address, [], {}
    for number, signed in enumerate(orders, 1):
        order, terms = signed.order, signed.order.terms
        if not terms.allows(keeper):
            causes[number] = (
                "it does not name this keeper; sign it again on the first keeper with"
                f" --executor {to_checksum_address(keeper)}"
            )
        elif terms.until < CLOCK.unix():
            causes[number] = f"it expired on {date_text(terms.until)}; sign and export it again"
        elif terms.chain not in guard.settings.endpoints:
            causes[number] = f"this home has no endpoint for {chain_name(terms.chain)}"
        elif isinstance(order, ProtectionOrder) and order.loan != loan_of(guard, account):
            causes[number] = f"it is for another loan than the one at {account.venue}"
        else:
            usable.append(signed)
    notes = [f"order {number} cannot be used: {cause}" for number, cause in causes.items()]
    if not usable:
        raise ConfigError(notes[0] if notes else "there is no order", where="--orders")
    for note in notes:
        guard.session.report(f"warning: {note}")
    return usable


def _purpose_of(order: Order) -> object:
    """Return what a new order must share with an account's earlier ones to replace them."""
    funds = order.terms.funds
    if isinstance(order, ProtectionOrder) and is_sale(order):
        return funds.asset, order.action
    return "funds"


def save_copies(
    store: GuardStore,
    account: GuardedAccount,
    orders: Sequence[SignedProtectOrder[Order]],
    source: ExportedAccount,
) -> None:
    """Store copied orders in place of the account's earlier ones for the same purposes."""
    for stop in (digest(signed.order) for signed in orders if is_stop_loss(signed.order)):
        if (key := (account.key, stop)) not in store.known_loans():  # a copy removes no doubt
            shares, highest = source.stop_shares.get(stop.hex(), (0, 0))
            store.save_known_loan(key, KnownLoan(shares=shares, highest_shares=highest))
    purposes = {_purpose_of(signed.order) for signed in orders}
    earlier = [signed.order for signed in owners_orders(store, [account])]
    store.remove_signed(account, *(digest(one) for one in earlier if _purpose_of(one) in purposes))
    with as_config_error(ValueError, where="--orders"):
        store.save_signed(account, *orders)
    store.permit(*(digest(signed.order) for signed in orders))
    # Without choices of its own, the account takes those that the copies show.
    chosen = LoanIntent(daily_limit=account.settings.daily_limit)
    intent = stored_intent(store, account.owner).with_loans({account.venue: chosen})
    payers = (one.order.terms.owner for one in orders if not is_sale(one.order))
    store.save_intent(msgspec.structs.replace(intent, payer=next(payers, intent.payer)))
