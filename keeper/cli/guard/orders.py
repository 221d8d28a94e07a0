"""`keeper guard revoke`, `remove`, `export` and `serve`: end, copy or execute signed orders."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Annotated

import msgspec
import trio
import typer
from eth_utils.address import to_checksum_address

from keeper.bridges.port import BridgeCall
from keeper.chain.evm.client import EvmChain
from keeper.cli.common import reload
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import print_progress, whole_session_of
from keeper.cli.common.output import Home, console, print_json, print_rows
from keeper.cli.guard import groups
from keeper.cli.guard.options import Address, OneVenue
from keeper.cli.guard.owner_wallet import (
    DEFAULT_PORT,
    Browser,
    KeyFile,
    OwnerWallet,
    Port,
    open_requests,
)
from keeper.common.errors import ConfigError, UnreachableError
from keeper.common.formatting import chain_name
from keeper.common.hex_input import parse_address_option, read_address
from keeper.common.text import printable
from keeper.common.units import ChainId
from keeper.guard.discovery.funds import is_contract_wallet
from keeper.guard.discovery.search import noting, on_each_chain
from keeper.guard.loans.protocols import BUILT_IN
from keeper.guard.market import read_outputs
from keeper.guard.orders import calls, reads
from keeper.guard.rescue import GuardedAccount
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.copies import exported_accounts, owners_orders
from keeper.guard.setup.drafts import draft_file, forget_draft
from keeper.guard.setup.requests import OwnerRequests, by_allowance, unwind_cancel_call
from keeper.guard.setup.search import Chains
from keeper.guard.setup.text import date_text
from keeper.guard.setup.wallet import WalletPage, WalletRequest
from keeper.guard.store import UNCANCELLED, GuardStore
from keeper.guard.unwind.order import SignedOrder
from keeper.settings.editing import change_settings
from keeper.transactions.addresses import account_addresses
from keeper.transactions.request import SenderRole
from keeper.transactions.session import Session
from keeper.venues.deployments import known_deployments, section_of

REVOCATION_GAS = 100_000
"""About twice the gas of a revocation, because wallets offer more than the current fee."""


def _chain_of(guard: GuardContext, account: GuardedAccount) -> ChainId:
    return ChainId(int(guard.venue(account.venue)["chain"]))


def _aave_pools(guard: GuardContext, chain: ChainId) -> set[bytes]:
    """Return a chain's configured and built-in pools."""
    return {
        read_address(row["pool"])
        for row in (*guard.settings.venues.values(), *map(section_of, known_deployments()))
        if (row.get("kind"), row.get("chain")) == ("aave_v3", chain)
    }


def _known_unwinds(
    guard: GuardContext, store: GuardStore, owner: bytes, chain: ChainId
) -> list[SignedOrder]:
    """Return an owner's unwind orders on a chain, with the ended ones, which may be valid."""
    return [
        unwind
        for account in store.guarded_accounts()
        if account.owner == owner
        and (unwind := store.order(account))
        and _chain_of(guard, account) == chain
    ] + [
        one.order
        for one in store.all_ended(with_uncancelled=True)
        if isinstance(one.order, SignedOrder) and (one.owner, one.chain) == (owner, chain)
    ]


def _sent_on(request: WalletRequest) -> ChainId:
    assert isinstance(request.content, BridgeCall)
    return request.content.chain


async def _open_on_readable_chains(
    session: Session, requests: Sequence[WalletRequest], failures: dict[str, str]
) -> list[WalletRequest]:
    """Return the requests that are not done yet, in order, without those of a chain that fails."""
    found, chains = list[WalletRequest](), session.chains(map(_sent_on, requests))

    async def check(chain: EvmChain) -> None:
        local = [one for one in requests if _sent_on(one) == chain.id]
        found.extend(await open_requests(session, local, waits=len(chains) == 1))

    await on_each_chain(chains, check, failures)
    return [request for request in requests if request in found]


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
    wallet, failures = OwnerWallet.of(owner, browser, port, key), dict[str, str]()
    session = guard.session
    covered, allowances = set(guard.settings.endpoints), dict[str, str]()

    async def run(chains: Chains, store: GuardStore) -> bool:
        accounts = [account for account in store.guarded_accounts() if account.owner == owner]
        ask = OwnerRequests(chains, store, owner)
        facts: dict[ChainId, tuple[bytes, bool, int]] = {}
        unwinds: dict[ChainId, list[WalletRequest]] = {}
        lacking_gas: set[ChainId] = set()

        async def read(chain: EvmChain) -> None:
            # A wait for one chain would delay the revocation on the others.
            step = partial(session.step, chain=chain.id, waits=len(chains) == 1)
            (epoch,) = await step(partial(read_outputs, chain, [reads.epoch_read(owner)]))
            (balance,) = await step(partial(chain.balances, [owner]))
            if not wallet.is_present:  # a printed transaction may have been sent since
                await step(partial(ask.review_orders, chain.id))
            known = _aave_pools(guard, chain.id), _known_unwinds(guard, store, owner, chain.id)
            unwinds[chain.id] = await step(partial(ask.unwind_revocations, chain.id, *known))
            is_contract = await step(partial(is_contract_wallet, chain, owner))
            if wallet.port and not is_contract:
                fees = await step(chain.fees)
                if balance < REVOCATION_GAS * (fees.base + fees.tip):
                    lacking_gas.add(chain.id)
            facts[chain.id] = epoch, is_contract, balance

        await on_each_chain(chains, read, failures)
        stored = [signed.order for signed in owners_orders(store, accounts)]
        queued = any(is_contract for _, is_contract, _ in facts.values())
        requests: list[WalletRequest] = []
        removals: list[WalletRequest] = []
        ended = store.ended_orders(owner)
        stored += [order for order, block in ended.items() if block == UNCANCELLED]
        used = {order.terms.chain for order in stored}
        for chain in sorted(facts, key=lambda chain: (chain not in used, chain)):
            output, is_contract, balance = facts[chain]
            local = [order for order in stored if order.terms.chain == chain]
            known = local + [order for order in ended if order.terms.chain == chain]
            # A node that lags can show an earlier epoch than an order has, or no contract.
            epoch = max([reads.epoch_of(output), *(order.terms.epoch for order in known)])
            if known and not wallet.is_present and all(one.terms.epoch < epoch for one in known):
                console(err=True).print(
                    f"note: the orders that this keeper had on {chain_name(chain)} are revoked."
                    " Revoke again there only if you have signed others since, from another home."
                )
            has_unwinds = bool(unwinds[chain] and _known_unwinds(guard, store, owner, chain))
            has_contracts = reads.is_deployed(output) or unwinds[chain]
            if not (known or has_unwinds or (has_contracts and (is_contract or not queued))):
                continue
            if local or has_unwinds or is_contract or balance:
                if known or reads.is_deployed(output):
                    requests += [] if reads.is_deployed(output) else [ask.deployment(chain)]
                    requests.append(ask.revocation(chain, epoch, local))
                requests += unwinds[chain]
                removals += map(ask.disapproval, by_allowance(known).values())
            else:
                covered.discard(chain)
                console(err=True).print(
                    f"warning: nothing is revoked on {chain_name(chain)}, where the address has no"
                    " gas and this keeper has none of its orders"
                )
        # The page stops at a request that the wallet cannot send, so those come last.
        requests = sorted(requests + removals, key=lambda one: _sent_on(one) in lacking_gas)
        rows = [
            (chain_name(chain), "Your orders there stay valid until you can pay for the gas.")
            for chain in sorted(lacking_gas.intersection(map(_sent_on, requests)))
        ]
        page = WalletPage(
            "Revoke your orders",
            "One transaction for each contract ends all your orders there. The others remove the"
            " allowances, which no order can use afterwards.",
            [("Too little gas", rows)] if rows else [], requests, to_checksum_address(owner),
            queued,
        )  # fmt: skip
        if not wallet.secret:
            requests = await _open_on_readable_chains(session, requests, failures)
            return await wallet.ask(replace(page, requests=requests), guard.session)
        for request in requests:  # a failure ends only the requests of its own chain
            if (name := chain_name(_sent_on(request))) not in failures | allowances:
                with noting(allowances if request in removals else failures, name):
                    await wallet.fulfil(replace(page, requests=[request]), guard.session)
        return True

    async def run_all(chains: Chains, store: GuardStore) -> bool:
        if not wallet.secret:
            return await run(chains, store)

        async def run_one(chain: EvmChain) -> None:
            with noting(failures, chain_name(chain.id)):
                await run({chain.id: chain}, store)

        async with trio.open_nursery() as nursery:
            for chain in chains.values():
                nursery.start_soon(run_one, chain)
        return True

    with guard.open_database() as store, guard.user_errors():
        is_done = await run_all(session.chains(), store)
    if failures or allowances:
        left = {
            "orders on these chains are not revoked": failures,
            "allowances on these chains are not removed": allowances,
        }
        texts = [
            f"{what}: " + "; ".join(f"{chain}: {cause}" for chain, cause in sorted(causes.items()))
            for what, causes in left.items()
            if causes
        ]
        raise UnreachableError("; ".join(texts), remedy="repeat the command")
    if is_done:
        places = ", ".join(map(chain_name, sorted(covered))) or "no chain"
        console().print(f"the orders of {to_checksum_address(owner)} are revoked on {places}")
        console(err=True).print(
            "note: another home's unwind orders stay valid if they are for the first helper"
            " contract, or for a pool that this home does not know; see"
            " docs/how-to/unwind-orders.md"
        )


@asynchronous
async def remove(
    address: Address,
    venue: OneVenue = "",
    browser: Browser = False,
    key: KeyFile = None,
    port: Port = DEFAULT_PORT,
    home: Home = Path(),
) -> None:
    """Stop guarding an account. A rescue that is under way is still completed.

    Its orders stay valid until they are cancelled on chain. With --browser or --key, the command
    does that first; otherwise it prints the transactions.
    """
    guard, owner = GuardContext(home, whole_session_of), parse_address_option(address, "ADDRESS")
    with guard.open_database() as store:
        if _was_removed(guard, store, owner, guard.section(venue)):
            wallet = OwnerWallet.of(owner, browser, port, key)
            with guard.user_errors():
                await _cancel_again(guard, store, owner, wallet)
            return
        account = guard.account(address, venue)
        wallet = OwnerWallet.of(owner, browser, port, key)
        others = [other for other in store.guarded_accounts() if other.key != account.key]
        shared, unwind = owners_orders(store, others), store.order(account)
        orders = [one.order for one in owners_orders(store, [account]) if one not in shared]

        async def cancel() -> None:
            chains = guard.session.chains()
            ask = OwnerRequests(chains, store, account.owner)
            requests, unchecked = await _undone(guard.session, store, owner)
            if unchecked:
                console(err=True).print(printable(f"warning: {unchecked}"), markup=False)
            deploying = {
                chain
                for chain in chains
                if any(request.content == calls.deploy_call(chain) for request in requests)
            }
            requests += ask.cancellations(orders, deploying)
            if unwind:
                requests.append(ask.unwind_cancellation(_chain_of(guard, account), unwind))
            page = WalletPage(
                "Cancel your orders", f"They protect your position at {account.venue}.", [],
                requests, to_checksum_address(account.owner),
            )  # fmt: skip
            await wallet.fulfil(page, guard.session)

        if wallet.is_present:
            with guard.user_errors():
                await cancel()
        else:  # a repeated command can still cancel them
            store.end_signed(orders, UNCANCELLED)
            if unwind and account.venue in guard.settings.venues:
                store.end_unwind(_chain_of(guard, account), unwind, UNCANCELLED)
        store.remove_account(account)
        forget_draft(draft_file(guard, account.owner), [account.venue])
        groups.drop_groups(store, lambda pair: any(leg.account == account.key for leg in pair.legs))
    console().print(f"{to_checksum_address(account.owner)} is no longer under guard")
    if not wallet.is_present and (orders or unwind):
        transactions = [
            calls.cancel_call(*(one for one in orders if one.terms.chain == chain))
            for chain in dict.fromkeys(order.terms.chain for order in orders)
        ]
        until = [order.terms.until for order in orders]
        if unwind:
            row = guard.settings.venues.get(account.venue, {})
            transactions.append(unwind_cancel_call(ChainId(row.get("chain", 0)), unwind))
            until.append(unwind.order.until)
        _offer_cancellation(transactions, max(until))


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


async def _undone(
    session: Session, store: GuardStore, owner: bytes, *, with_uncancelled: bool = False
) -> tuple[list[WalletRequest], str]:
    """Return the cancellations that a reorg has undone, and which chains could not be checked."""
    ask = OwnerRequests(chains := session.chains(), store, owner)
    ended = store.all_ended(with_uncancelled=with_uncancelled)
    requests, failures = list[WalletRequest](), dict[str, str]()

    async def check(chain: EvmChain) -> None:
        read = partial(ask.repeated_cancellations, chain.id, ended)
        requests.extend(await session.step(read, chain=chain.id, waits=len(chains) == 1))

    await on_each_chain(chains, check, failures)
    return requests, "; ".join(
        f"earlier cancellations on {chain} were not checked: {cause}"
        for chain, cause in failures.items()
    )


async def _cancel_again(
    guard: GuardContext, store: GuardStore, owner: bytes, wallet: OwnerWallet
) -> None:
    """Cancel the orders of removed accounts that are still valid, or valid again after a reorg."""
    address = to_checksum_address(owner)
    requests, unchecked = await _undone(guard.session, store, owner, with_uncancelled=True)
    used = sorted(set(map(_sent_on, requests)))
    is_contract = partial(is_contract_wallet, owner=owner)
    are_contracts = [await guard.session.read(chain, is_contract) for chain in used]
    page = WalletPage(
        "Cancel your orders",
        "This keeper no longer uses them, but they are valid.",
        [],
        requests,
        address,
        queued=any(are_contracts),
    )
    is_done = await wallet.fulfil(page, guard.session)
    if unchecked:
        raise UnreachableError(unchecked, remedy="repeat the command")
    if is_done:
        left = ", ".join(one.venue for one in store.guarded_accounts() if one.owner == owner)
        state = f"is under guard only at {left}" if left else "is not under guard"
        console().print(f"{address} {state}. The cancellations that this home saw are in effect.")


def _offer_cancellation(transactions: Sequence[BridgeCall], until: int) -> None:
    print_rows(
        f"Its orders stay valid until {date_text(until)}. To cancel them, the owner sends",
        [
            (
                f"on {chain_name(call.chain)}",
                f"0x{call.data.hex()} to {to_checksum_address(call.to)}",
            )
            for call in transactions
        ],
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
