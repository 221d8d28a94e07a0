"""Keep the options with which an owner signed orders, so that a renewal need not repeat them."""

from collections.abc import Collection, Mapping, Sequence
from functools import partial
from itertools import product
from typing import Any

from keeper.chain.evm.client import EvmChain
from keeper.common.units import ChainId
from keeper.guard.discovery.search import on_each_chain
from keeper.guard.market import read_outputs
from keeper.guard.orders import reads
from keeper.guard.orders.model import Order
from keeper.guard.rescue import GuardedAccount
from keeper.guard.setup.context import GuardContext
from keeper.guard.store import GuardStore
from keeper.transactions.session import Session

FOR_FUNDS, FOR_SALES = "funds", "sales"
"""Orders for funds and orders that sell collateral have their own options."""
_EXECUTION = {"executors", "publish"}
"""Both options define who may execute an order, so giving one replaces both."""
_EPOCHS = "epochs"
"""Stored among the options: (chain, epoch) of their orders. Only a revocation raises an epoch."""


def save_options(
    guard: GuardContext,
    accounts: Sequence[GuardedAccount],
    purposes: Sequence[str],
    options: Mapping[str, Any],
    orders: Sequence[Order],
) -> None:
    """Store the options with which some orders were signed. They outlast the orders' expiry."""
    epochs = sorted({(order.terms.chain, order.terms.epoch) for order in orders})
    with guard.open_database() as store:
        for account, purpose in product(accounts, purposes):
            chosen = {k: one for k, one in options.items() if k != "funds" or purpose == FOR_FUNDS}
            store.save_order_options(account, purpose, chosen | {_EPOCHS: epochs})


async def forget_revoked_options(
    guard: GuardContext,
    accounts: Sequence[GuardedAccount],
    epochs: Mapping[ChainId, int] | None = None,
) -> bool:
    """Forget the options of one owner's revoked orders, which may name a keeper that was stolen.

    Return whether there were any. The owner's `epochs` are read unless they are given.
    """
    with guard.open_database() as store:
        signed = [
            (account, chain, epoch)
            for account, purpose in product(accounts, (FOR_FUNDS, FOR_SALES))
            for chain, epoch in store.order_options(account, purpose).get(_EPOCHS, ())
        ]
        if not signed:
            return False
        used = {chain for _, chain, _ in signed}
        current = epochs or await _read_epochs(guard.session, accounts[0].owner, used)
        revoked = {account for account, chain, epoch in signed if current.get(chain, 0) > epoch}
        for account, purpose in product(revoked, (FOR_FUNDS, FOR_SALES)):
            store.save_order_options(account, purpose, {})
    return bool(revoked)


async def _read_epochs(
    session: Session, owner: bytes, used: Collection[ChainId]
) -> Mapping[ChainId, int]:
    epochs: dict[ChainId, int] = {}

    async def read(chain: EvmChain) -> None:
        (output,) = await session.step(
            partial(read_outputs, chain, [reads.epoch_read(owner)]), chain=chain.id
        )
        epochs[chain.id] = reads.epoch_of(output)

    await on_each_chain({at: one for at, one in session.chains().items() if at in used}, read, {})
    return epochs


def kept_options(
    store: GuardStore, accounts: Sequence[GuardedAccount], purpose: str, given: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the options of the accounts' earlier orders that are not given anew, by name.

    An option is kept only if all accounts with stored options have the same value.
    """
    stored = [store.order_options(account, purpose) for account in accounts]
    earlier = [options for options in stored if options.pop(_EPOCHS, None)]
    replaced = given.keys() | (_EXECUTION if _EXECUTION & given.keys() else set())
    return {
        name: value
        for name, value in (earlier[0] if earlier else {}).items()
        if name not in replaced and all(options.get(name) == value for options in earlier)
    }


def option_of(name: str) -> str:
    """Return the command line option of a parameter of `keeper guard add`."""
    return "--" + name.replace("_", "-").removesuffix("s" * (name in ("executors", "signatures")))
