"""End all orders of an owner on every chain, and find cancellations that a reorg has undone."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Protocol

import trio
from eth_utils.address import to_checksum_address

from keeper.bridges.port import BridgeCall
from keeper.chain.evm.client import EvmChain
from keeper.common.errors import UnreachableError
from keeper.common.formatting import chain_name
from keeper.common.hex_input import read_address
from keeper.common.units import ChainId
from keeper.guard.discovery.funds import is_contract_wallet
from keeper.guard.orders import reads
from keeper.guard.orders.model import Order
from keeper.guard.rescue import GuardedAccount
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.copies import owners_orders
from keeper.guard.setup.search import Chains
from keeper.guard.setup.signing.answers import open_requests
from keeper.guard.setup.signing.requests import OwnerRequests, by_allowance
from keeper.guard.setup.signing.wallet import Wallet, WalletPage, WalletRequest
from keeper.guard.store import UNCANCELLED, GuardStore
from keeper.guard.unwind.order import SignedOrder
from keeper.transactions.sessions.session import Session
from keeper.venues.deployments import known_deployments, section_of
from keeper.venues.loans.market import read_outputs
from keeper.venues.loans.search import noting, on_each_chain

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


class RevokingWallet(Wallet, Protocol):
    """A wallet that answers on a page, with a key, or otherwise by printed requests."""

    @property
    def port(self) -> int:
        """The port of the browser's page, or 0."""

    @property
    def secret(self) -> bytes:
        """The owner's private key, or nothing."""

    async def ask(self, page: WalletPage, session: Session) -> bool:
        """Like `fulfil`, for a page that has only open requests."""


@dataclass(frozen=True, slots=True)
class _OwnerFacts:
    """The owner's state on one chain. `epoch_output` is empty without the contract."""

    epoch_output: bytes
    is_contract: bool
    balance: int
    lacks_gas: bool
    unwinds: Sequence[WalletRequest]


class Revocation:
    """Cancels all orders of one owner. A chain that fails does not stop the others."""

    def __init__(
        self, guard: GuardContext, store: GuardStore, owner: bytes, wallet: RevokingWallet
    ) -> None:
        self._guard, self._store, self._owner, self._wallet = guard, store, owner, wallet
        self._session = guard.session
        self._ask = OwnerRequests(self._session.chains(), store, owner)
        self.covered = set(guard.settings.endpoints)
        """The chains on which no order is left after a successful run."""
        self._unrevoked, self._unremoved = dict[str, str](), dict[str, str]()
        """By chain name, why its orders or its allowances are left."""

    async def run(self) -> bool:
        """Revoke the orders and remove their allowances. Return False if that was only printed.

        Raises:
            UnreachableError: a chain has failed.
        """
        chains, is_done = self._session.chains(), True
        if len(chains) == 1:
            self._session.steps.waits_for_errors_after = 0
        if self._wallet.secret:
            async with trio.open_nursery() as nursery:
                for chain in chains.values():
                    nursery.start_soon(self._send_on, chain)
        else:
            page, _ = await self._page(chains)
            requests = await _open_on_readable_chains(self._session, page.requests, self._unrevoked)
            is_done = await self._wallet.ask(replace(page, requests=requests), self._session)
        left = {
            "orders on these chains are not revoked": self._unrevoked,
            "allowances on these chains are not removed": self._unremoved,
        }
        if texts := [
            f"{what}: " + "; ".join(f"{chain}: {cause}" for chain, cause in sorted(causes.items()))
            for what, causes in left.items()
            if causes
        ]:
            raise UnreachableError("; ".join(texts), remedy="repeat the command")
        return is_done

    async def _send_on(self, chain: EvmChain) -> None:
        """Send one chain's requests with the key, until one fails."""
        name = chain_name(chain.id)
        with noting(self._unrevoked, name):
            page, removals = await self._page({chain.id: chain})
            for request in page.requests:
                if name not in self._unrevoked | self._unremoved:
                    with noting(self._unremoved if request in removals else self._unrevoked, name):
                        await self._wallet.fulfil(replace(page, requests=[request]), self._session)

    async def _read(self, chain: EvmChain, *, waits: bool) -> _OwnerFacts:
        owner, step = self._owner, partial(self._session.step, chain=chain.id, waits=waits)
        (epoch,) = await step(partial(read_outputs, chain, [reads.epoch_read(owner)]))
        (balance,) = await step(partial(chain.balances, [owner]))
        if not self._wallet.is_present:  # a printed transaction may have been sent since
            await step(partial(self._ask.review_orders, chain.id))
        known = _aave_pools(self._guard, chain.id), self._known_unwinds(chain.id)
        unwinds = await step(partial(self._ask.unwind_revocations, chain.id, *known))
        is_contract, lacks_gas = await step(partial(is_contract_wallet, chain, owner)), False
        if self._wallet.port and not is_contract:
            fees = await step(chain.fees)
            lacks_gas = balance < REVOCATION_GAS * (fees.base + fees.tip)
        return _OwnerFacts(epoch, is_contract, balance, lacks_gas, unwinds)

    def _known_unwinds(self, chain: ChainId) -> list[SignedOrder]:
        """Return the owner's unwind orders on a chain, with the ended ones, which may be valid."""
        return [
            unwind
            for account in self._store.guarded_accounts()
            if account.owner == self._owner
            and (unwind := self._store.order(account))
            and chain_of(self._guard, account) == chain
        ] + [
            one.order
            for one in self._store.all_ended(with_uncancelled=True)
            if isinstance(one.order, SignedOrder) and (one.owner, one.chain) == (self._owner, chain)
        ]

    async def _page(self, chains: Chains) -> tuple[WalletPage, list[WalletRequest]]:
        """Return the page for those chains that can be read, and its removals of allowances."""
        store, facts = self._store, dict[ChainId, _OwnerFacts]()

        async def read(chain: EvmChain) -> None:
            # A wait for one chain would delay the revocation on the others.
            facts[chain.id] = await self._read(chain, waits=len(chains) == 1)

        await on_each_chain(chains, read, self._unrevoked)
        stored = [signed.order for signed in owners_orders(store, store.guarded_accounts())]
        stored = [order for order in stored if order.terms.owner == self._owner]
        ended = store.ended_orders(self._owner)
        stored += [order for order, block in ended.items() if block == UNCANCELLED]
        used = {order.terms.chain for order in stored}
        queued = any(one.is_contract for one in facts.values())
        requests, removals = list[WalletRequest](), list[WalletRequest]()
        for chain in sorted(facts, key=lambda chain: (chain not in used, chain)):
            local = [order for order in stored if order.terms.chain == chain]
            known = local + [order for order in ended if order.terms.chain == chain]
            if found := self._revocations(chain, facts[chain], local, known, queued=queued):
                requests += found
                removals += map(self._ask.disapproval, by_allowance(known).values())
        # The page stops at a request that the wallet cannot send, so those come last.
        requests = sorted(requests + removals, key=lambda one: facts[sent_on(one)].lacks_gas)
        rows = [
            (chain_name(chain), "Your orders there stay valid until you can pay for the gas.")
            for chain in sorted(set(map(sent_on, requests)))
            if facts[chain].lacks_gas
        ]
        return WalletPage(
            "Revoke your orders",
            "One transaction for each contract ends all your orders there. The others remove the"
            " allowances, which no order can use afterwards.",
            [("Too little gas", rows)] if rows else [], requests, to_checksum_address(self._owner),
            queued,
        ), removals  # fmt: skip

    def _revocations(
        self,
        chain: ChainId,
        facts: _OwnerFacts,
        local: Sequence[Order],
        known: Sequence[Order],
        *,
        queued: bool,
    ) -> list[WalletRequest]:
        """Return the requests that end a chain's orders. `known` adds the ended ones to `local`."""
        is_deployed, report = reads.is_deployed(facts.epoch_output), self._session.report
        # A node that lags can show an earlier epoch than an order has, or no contract.
        epoch = max([reads.epoch_of(facts.epoch_output), *(order.terms.epoch for order in known)])
        if known and not self._wallet.is_present and all(one.terms.epoch < epoch for one in known):
            report(
                f"note: the orders that this keeper had on {chain_name(chain)} are revoked."
                " Revoke again there only if you have signed others since, from another home."
            )
        has_unwinds = bool(facts.unwinds and self._known_unwinds(chain))
        has_contracts = is_deployed or facts.unwinds
        if not (known or has_unwinds or (has_contracts and (facts.is_contract or not queued))):
            return []
        if not (local or has_unwinds or facts.is_contract or facts.balance):
            self.covered.discard(chain)
            report(
                f"warning: nothing is revoked on {chain_name(chain)}, where the address has no"
                " gas and this keeper has none of its orders"
            )
            return []
        requests = [self._ask.deployment(chain)] if known and not is_deployed else []
        if known or is_deployed:
            requests.append(self._ask.revocation(chain, epoch, local))
        return [*requests, *facts.unwinds]


async def undone_cancellations(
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
