"""Guard fixtures for a lending market: an owner that signs, and the guard's settings."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import trio
from eth_account import Account
from eth_account.messages import encode_typed_data

from keeper.chain.evm.client import EvmChain
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import PPM, ChainId, symbol
from keeper.devnet.chains import Anvil
from keeper.devnet.contract_harness import Contract, ContractHarness
from keeper.guard.loans.directory import LendingVenues
from keeper.guard.rescue import GuardSettings, Rescue, RescueState
from keeper.guard.service import Guard
from keeper.guard.store import GuardStore
from keeper.guard.unwind.order import SignedOrder, UnwindOrder, order_data, permit_data
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole
from keeper.venues.aave_v3.calls import AaveDeployment
from keeper.venues.loans.aave_v3 import AaveMarket
from keeper.venues.loans.market import LendingMarket
from keeper.venues.swaps.uniswap_v3 import Dex
from tests.support.protocols.lending import Lending
from tests.support.timeouts import fail_after

KEEPER = 6
"""The index of the keeper's account on the local chain."""
GUARD_SETTINGS = GuardSettings(1_250_000, 1_600_000, 10**12)


def order_of(env: Lending, account_index: int, **changes: Any) -> UnwindOrder:
    """Return a test account's order to sell ether for dollars."""
    row = {
        "owner": bytes.fromhex(env.harness.accounts[account_index][2:]), "collateral": env.weth.raw,
        "debt": env.usdc.raw, "below_ppm": 105 * PPM // 100, "above_ppm": 115 * PPM // 100,
        "slip_bps": 100, "until": 2**40, "version": 2, "max_amount": 10**30, "nonce": 1,
    }  # fmt: skip
    return UnwindOrder(**{**row, **changes})


async def signed_by(
    env: Lending,
    account_index: int,
    order: UnwindOrder,
    unwind: Contract,
    sold: Contract | None = None,
) -> SignedOrder:
    """Return an order with a test account's signatures."""
    anvil, share = env.harness.anvil, await env.aave.a_token(sold or env.weth)
    chain, helper = ChainId(anvil.chain), unwind.raw
    nonce, name = (
        await share.call("nonces", env.harness.accounts[account_index]),
        await share.call("name"),
    )
    typed = (
        order_data(order, helper, chain),
        permit_data(order, helper, chain, share.raw, name, nonce),
    )
    seals = [
        Account.sign_message(encode_typed_data(full_message=payload), anvil.key(account_index))
        for payload in typed
    ]
    return SignedOrder(
        order, bytes(seals[0].signature), helper, share.raw, bytes(seals[1].signature)
    )


@asynccontextmanager
async def undone(harness: ContractHarness) -> AsyncIterator[None]:
    """Revert the chain's state at the end of the block."""
    mark = await harness.anvil.rpc.call("evm_snapshot")
    try:
        yield
    finally:
        await harness.anvil.rpc.call("evm_revert", [mark])


async def refusal(contract: Contract, name: str, *args: Any, sender: str) -> str:
    """Return why a call would revert, or nothing."""
    request = {"to": contract.address, "data": contract.data(name, *args), "from": sender}
    try:
        await contract.chain.anvil.rpc.call("eth_call", [request, "latest"])
    except Exception as error:  # noqa: BLE001 whatever the node says is the answer
        return str(error)
    return ""


def guard_of(
    env: Lending, others: dict[ChainId, Anvil], bridges: tuple[Any, ...], book: GuardStore,
    store: Store, mode: Mode = Mode.LIVE, market: Callable[[Any], LendingMarket] | None = None,
) -> tuple[Guard, Executor, Any]:  # fmt: skip
    """Return a guard of one venue, its executor and its chains."""
    anvil = env.harness.anvil
    chains: Any = {
        node.chain: EvmChain(node.chain, [node.url]) for node in (anvil, *others.values())
    }
    keys = {(chain, SenderRole.SETTLEMENT): lambda: anvil.key(KEEPER) for chain in chains}
    executor = Executor(TransactionLedger(store), chains, mode, keys, poll_s=0.05)
    account = bytes.fromhex(env.harness.accounts[KEEPER][2:])
    aave = env.aave
    pool = AaveDeployment(anvil.chain, aave.pool.raw, aave.data_provider.raw, aave.oracle.raw)
    dex = Dex(anvil.chain, env.dex.router02.raw, env.dex.quoter.raw)
    chain = chains[anvil.chain]
    lending_market = market(chain) if market else AaveMarket(chain, pool, (), symbol("WETH"), dex)
    venues = LendingVenues(chains, lambda _: lending_market, bridges, executor, account, book)
    guard = Guard(book, venues, mode, Metrics())
    return guard, executor, chains


async def inspected(guard: Guard) -> Any:
    """Read the guard's only account once, and return the planner's input for it."""
    await guard.inspect()
    (status,) = guard.statuses()
    assert status.planned is not None, status.error
    return status.planned


async def until(book: GuardStore, count: int) -> list[Rescue]:
    """Return the rescues once so many have ended."""
    with fail_after(60):
        while True:
            rescues = book.rescues()
            if sum(rescue.state is not RescueState.OPEN for rescue in rescues) >= count:
                return rescues
            await trio.sleep(0.05)


async def closed(chains: dict[ChainId, Any]) -> None:
    """Close chains, also where everything is cancelled."""
    with trio.CancelScope(shield=True):
        for chain in chains.values():
            await chain.aclose()


async def mine(anvil: Anvil) -> None:
    """Mine a block every quarter of a second."""
    while True:
        await anvil.mine()
        await trio.sleep(0.25)
