"""`keeper guard revoke`, `export` and `serve`: end, copy or execute signed orders."""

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
from keeper.cli.common.output import Home, console, print_json
from keeper.cli.guard.options import Address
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
from keeper.common.units import ChainId
from keeper.guard.discovery.funds import is_contract_wallet
from keeper.guard.discovery.search import noting, on_each_chain
from keeper.guard.loans.protocols import BUILT_IN
from keeper.guard.market import read_outputs
from keeper.guard.orders import reads
from keeper.guard.rescue import GuardedAccount
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.copies import exported_accounts, owners_orders
from keeper.guard.setup.requests import OwnerRequests, by_allowance
from keeper.guard.setup.search import Chains, stored_intent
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


def chain_of(guard: GuardContext, account: GuardedAccount) -> ChainId:
    """Return the chain of a loan."""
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
        and chain_of(guard, account) == chain
    ] + [
        one.order
        for one in store.all_ended(with_uncancelled=True)
        if isinstance(one.order, SignedOrder) and (one.owner, one.chain) == (owner, chain)
    ]


def sent_on(request: WalletRequest) -> ChainId:
    """Return the chain of a transaction."""
    assert isinstance(request.content, BridgeCall)
    return request.content.chain


async def _open_on_readable_chains(
    session: Session, requests: Sequence[WalletRequest], failures: dict[str, str]
) -> list[WalletRequest]:
    """Return the requests that are not done yet, in order, without those of a chain that fails."""
    found, chains = list[WalletRequest](), session.chains(map(sent_on, requests))

    async def check(chain: EvmChain) -> None:
        local = [one for one in requests if sent_on(one) == chain.id]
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
    with guard.open_database() as store:
        if (payer := stored_intent(store, owner).payer) != owner:
            command = f"keeper guard revoke {to_checksum_address(payer)}"
            print_progress(f"warning: the orders of its payer stay valid until `{command}`")
    wallet, failures = OwnerWallet.of(owner, browser, port, key), dict[str, str]()
    session = guard.session
    covered, allowances = set(guard.settings.endpoints), dict[str, str]()

    async def run(chains: Chains, store: GuardStore) -> bool:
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
        stored = [signed.order for signed in owners_orders(store, store.guarded_accounts())]
        stored = [order for order in stored if order.terms.owner == owner]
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
        requests = sorted(requests + removals, key=lambda one: sent_on(one) in lacking_gas)
        rows = [
            (chain_name(chain), "Your orders there stay valid until you can pay for the gas.")
            for chain in sorted(lacking_gas.intersection(map(sent_on, requests)))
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
            if (name := chain_name(sent_on(request))) not in failures | allowances:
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
