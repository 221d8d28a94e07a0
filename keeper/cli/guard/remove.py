"""`keeper guard remove`: stop guarding an account, exclude its loan, and cancel its orders."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from eth_utils.address import to_checksum_address

from keeper.bridges.port import BridgeCall
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import print_progress, whole_session_of
from keeper.cli.common.output import Home, console, print_rows
from keeper.cli.guard.options import Address, OneVenue
from keeper.cli.guard.owner_wallet import (
    DEFAULT_PORT,
    Browser,
    KeyFile,
    OwnerWallet,
    Port,
)
from keeper.common.errors import UnreachableError
from keeper.common.formatting import chain_name
from keeper.common.hex_input import parse_address_option
from keeper.common.text import printable
from keeper.common.units import ChainId
from keeper.guard.discovery.funds import is_contract_wallet
from keeper.guard.orders import calls
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.copies import owners_orders
from keeper.guard.setup.drafts import draft_file, forget_draft
from keeper.guard.setup.pairs import drop_groups
from keeper.guard.setup.records import exclude
from keeper.guard.setup.revocation import chain_of, sent_on, undone_cancellations
from keeper.guard.setup.signing.requests import OwnerRequests, unwind_cancel_call
from keeper.guard.setup.signing.wallet import WalletPage
from keeper.guard.setup.text import date_text
from keeper.guard.store import UNCANCELLED, GuardStore
from keeper.standalone.holdings import bridge_warnings


@asynchronous
async def remove(
    address: Address,
    venue: OneVenue = "",
    browser: Browser = False,
    key: KeyFile = None,
    port: Port = DEFAULT_PORT,
    home: Home = Path(),
) -> None:
    """Stop guarding an account, or exclude a loan. A rescue that is under way is completed.

    Its orders stay valid until they are cancelled on chain. With --browser or --key, the command
    does that first; otherwise it prints the transactions.
    """
    guard, owner = GuardContext(home, whole_session_of), parse_address_option(address, "ADDRESS")
    with guard.open_database() as store:
        is_excluded = _exclude_unguarded(guard, store, owner, venue)
        if _was_removed(guard, store, owner, guard.section(venue)):
            wallet = OwnerWallet.of(owner, browser, port, key)
            with guard.user_errors():
                await _cancel_again(guard, store, owner, wallet)
            return
        if is_excluded:
            return
        account = guard.account(address, venue)
        others = [other for other in store.guarded_accounts() if other.key != account.key]
        shared, unwind = owners_orders(store, others), store.order(account)
        orders = [one.order for one in owners_orders(store, [account]) if one not in shared]
        # One run asks one wallet. If a payer has orders, the borrower's cancellations are printed.
        signer = next((one.terms.owner for one in orders if one.terms.owner != owner), owner)
        wallet = OwnerWallet.of(signer, browser, port, key)
        asked = [one for one in orders if wallet.is_present and one.terms.owner == signer]
        orders = [one for one in orders if one not in asked]
        asks_borrower = wallet.is_present and signer == owner

        async def cancel() -> None:
            chains = guard.session.chains()
            ask = OwnerRequests(chains, store, signer)
            requests, unchecked = await undone_cancellations(
                guard.session, store, signer, with_uncancelled=True
            )
            if unchecked:
                console(err=True).print(printable(f"warning: {unchecked}"), markup=False)
            deploying = {
                chain
                for chain in chains
                if any(request.content == calls.deploy_call(chain) for request in requests)
            }
            requests += ask.cancellations(asked, deploying)
            if unwind and asks_borrower:
                requests.append(ask.unwind_cancellation(chain_of(guard, account), unwind))
            page = WalletPage(
                "Cancel your orders", f"They protect your position at {account.venue}.", [],
                requests, to_checksum_address(signer),
            )  # fmt: skip
            await wallet.fulfil(page, guard.session)

        if wallet.is_present:
            with guard.user_errors():
                await cancel()
        if not asks_borrower:  # a repeated command can still cancel them
            store.end_signed(orders, UNCANCELLED)
            if unwind and account.venue in guard.settings.venues:
                store.end_unwind(chain_of(guard, account), unwind, UNCANCELLED)
        store.remove_account(account)
        is_excluded = exclude(store, owner, account.venue)
        forget_draft(draft_file(guard, signer), [account.venue])
        drop_groups(store, lambda pair: any(leg.account == account.key for leg in pair.legs))
    place = f" at {account.venue}, where a loan raises no alert" if is_excluded else ""
    console().print(f"{to_checksum_address(owner)} is no longer under guard{place}", markup=False)
    for warning in bridge_warnings(guard.settings, account.key):
        console(err=True).print(warning, markup=False)
    if not asks_borrower and (orders or unwind):
        transactions = []
        for who, at in dict.fromkeys((one.terms.owner, one.terms.chain) for one in orders):
            own = (one for one in orders if (one.terms.owner, one.terms.chain) == (who, at))
            transactions.append((who, calls.cancel_call(*own)))
        until = [order.terms.until for order in orders]
        if unwind:
            row = guard.settings.venues.get(account.venue, {})
            transactions.append((owner, unwind_cancel_call(ChainId(row.get("chain", 0)), unwind)))
            until.append(unwind.order.until)
        _offer_cancellation(transactions, max(until))


def _exclude_unguarded(guard: GuardContext, store: GuardStore, owner: bytes, venue: str) -> bool:
    """Exclude a loan of a guarded address that is not guarded itself; return whether it is one."""
    venues = [account.venue for account in store.guarded_accounts() if account.owner == owner]
    if not (venue and venues) or guard.section(venue) in venues or guard.is_exchange(venue):
        return False
    name = guard.propose_venue(venue)
    guard.write_venues(print_progress)
    print_progress(f"a loan of {to_checksum_address(owner)} at {name} is excluded")
    return exclude(store, owner, name)


def _was_removed(guard: GuardContext, store: GuardStore, owner: bytes, venue: str) -> bool:
    """Return whether an owner has ended orders, and no account at a venue or, without one, at all.

    Raises:
        ConfigError: the venue is unknown.
    """
    venues = [account.venue for account in store.guarded_accounts() if account.owner == owner]
    is_guarded = venue in venues if venue else bool(venues)
    if is_guarded or all(one.owner != owner for one in store.all_ended(with_uncancelled=True)):
        return False
    if venue and not guard.is_exchange(venue):
        guard.venue(venue)
    return True


async def _cancel_again(
    guard: GuardContext, store: GuardStore, owner: bytes, wallet: OwnerWallet
) -> None:
    """Cancel the orders of removed accounts that are still valid, or valid again after a reorg."""
    address = to_checksum_address(owner)
    requests, unchecked = await undone_cancellations(
        guard.session, store, owner, with_uncancelled=True
    )
    used = sorted(set(map(sent_on, requests)))
    is_contract = partial(is_contract_wallet, owner=owner)
    are_contracts = [await guard.session.read(chain, is_contract) for chain in used]
    intro = "This keeper no longer uses them, but they are valid."
    page = WalletPage("Cancel your orders", intro, [], requests, address, queued=any(are_contracts))
    is_done = await wallet.fulfil(page, guard.session)
    if unchecked:
        raise UnreachableError(unchecked, remedy="repeat the command")
    if is_done:
        left = ", ".join(one.venue for one in store.guarded_accounts() if one.owner == owner)
        state = f"is under guard only at {left}" if left else "is not under guard"
        console().print(f"{address} {state}. The cancellations that this home saw are in effect.")


def _offer_cancellation(transactions: Sequence[tuple[bytes, BridgeCall]], until: int) -> None:
    rows = []
    for sender, call in transactions:
        route = f"to {to_checksum_address(call.to)} from {to_checksum_address(sender)}"
        rows.append((f"on {chain_name(call.chain)}", f"0x{call.data.hex()} {route}"))
    print_rows(f"Its orders stay valid until {date_text(until)}. To cancel them, send", rows)
