"""A node keeps its basis neutral: the smaller side grows, once, by its own order, within credit."""

from pathlib import Path

import msgspec
import pytest
import trio

from keeper.common.metrics import Metrics
from keeper.common.store import Store
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.devnet.chains import Anvil
from keeper.devnet.drill.forks import ChainFork, copies_of
from keeper.devnet.drill.solo_committee import SoloCommittee
from keeper.policy_runtime.auction.market_view import market_view
from keeper.policy_runtime.hedging import Hedger
from keeper.policy_runtime.instance import PolicyInstance
from keeper.settings.network import NetworkSpec
from keeper.snapshot.derive import Snapshot, genesis
from keeper.transactions.batch_sender import BatchCall, BatchSender
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole
from policies import api
from policies.sandbox.process import PolicySpec
from tests.integration.test_policy_deleverage import WAIT_S, setting_of
from tests.support.anvil import CACHE, anvil_binary, chain_of
from tests.support.policy_network import (
    ETH,
    HUB,
    PRICE,
    USD,
    VENUE,
    contract,
    credit,
    deploy,
    fill_orders,
)
from tests.support.waiting import fail_after

pytestmark = [pytest.mark.anvil]
__all__ = ["anvil_binary"]
DEPOSIT, CREDIT = 100_000 * USD, 20_000 * USD
SIDES = {VENUE: 30_000, HUB: -10_000}
"""Dollars of ether at each venue: a basis that is 20,000 long."""
BAND = 5_000 * USD


def units(dollars: int) -> int:
    return dollars * USD * 10**10 // PRICE


async def open_basis(spec: NetworkSpec, anvils: dict[ChainId, Anvil], secret: bytes) -> bytes:
    """Deposit for a keeper, and open both sides of its basis; return its account."""
    hub = spec.chain(HUB)
    token, vault = hub.tokens[0].address, contract(hub, "Vault")
    account = spec.account(BatchSender(anvils[HUB].rpc, HUB, secret).address)
    deployer = BatchSender(anvils[HUB].rpc, HUB, anvils[HUB].key(0))
    await deployer.send(
        BatchCall(token, encode_call("DevToken", "mint", deployer.address, DEPOSIT), gas=200_000),
        BatchCall(token, encode_call("DevToken", "approve", vault, DEPOSIT), gas=200_000),
        BatchCall(vault, encode_call("Vault", "deposit_for", account, token, DEPOSIT)),
    )
    for chain, dollars in SIDES.items():
        venue, perps = spec.chain(chain), contract(spec.chain(chain), "Perps")
        order = encode_call("Perps", "order", 0, ETH, units(dollars), False, 0)
        await BatchSender(anvils[chain].rpc, chain, secret).send(
            BatchCall(perps, encode_call("Perps", "request_credit", 0, CREDIT), gas=500_000),
            credit(venue, account, CREDIT),
            credit(venue, spec.account(perps), 10 * CREDIT),
            BatchCall(perps, order, gas=2_000_000),
        )
        await fill_orders(anvils[chain], venue, [account])
    return account


async def test_the_smaller_side_of_a_basis_grows_once(anvil_binary: Path, tmp_path: Path) -> None:
    async with chain_of(anvil_binary, HUB) as hub, chain_of(anvil_binary, VENUE) as venue:
        anvils = {HUB: hub, VENUE: venue}
        spec, secret = await deploy(anvils, (HUB, VENUE)), hub.key(5)
        account = await open_basis(spec, anvils, secret)
        urls = {chain: one.url for chain, one in anvils.items()}
        async with copies_of(spec, urls, CACHE) as copies:
            await copies.hire(secret)
            setting = setting_of(spec)
            council = SoloCommittee(copies, setting, genesis(setting))
            with fail_after(90):
                await hedges(council, account, secret, tmp_path)


async def fills(copy: ChainFork, account: bytes) -> None:
    """Fill the account's order once a still market has given it its price."""
    anvil, perps = copy.anvil, contract(copy.spec, "Perps")
    ask = {"to": "0x" + perps.hex(), "data": "0x" + encode_call("Perps", "waiting", account).hex()}
    while True:
        await trio.sleep(0.05)
        if int(await anvil.rpc.call("eth_call", [ask, "latest"]), 16):
            break
    await anvil.rpc.call("evm_increaseTime", [WAIT_S + 1])
    await anvil.mine()
    fill = BatchCall(perps, encode_call("Perps", "fill", account, account), gas=1_000_000)
    await BatchSender(anvil.rpc, copy.spec.id, anvil.key(0)).send(fill)


def sizes(snapshot: Snapshot, account: bytes) -> dict[int, int]:
    return {leg.chain: leg.size for leg in snapshot.legs[account] if leg.market == ETH and leg.size}


async def hedges(council: SoloCommittee, account: bytes, secret: bytes, home: Path) -> None:
    setting, copies = council.setting, council.copies.by_chain
    config = {"band": BAND, "hold_ms": 0, "max_cost_ppm": 50_000}
    policy = PolicySpec("hedging", "policies.hedging:Hedging", config, budget_ms=5_000)
    store, chains = Store(":memory:"), {chain: copy.chain for chain, copy in copies.items()}
    keys = {(chain, SenderRole.URGENT): lambda: secret for chain in chains}
    executor = Executor(TransactionLedger(store), chains, Mode.LIVE, keys, poll_s=0.02)
    owner = BatchSender(copies[HUB].anvil.rpc, HUB, secret).address

    def show(snapshot: Snapshot) -> api.MarketView:
        gas = tuple(api.Gas(chain, 10**7, 2_000 * 10**8) for chain in chains)
        return market_view(setting, snapshot, (), gas, {}, 0, bytes(32), {account})

    seat = PolicyInstance("hedging", "hedging", policy, home, store, lambda _: None, Metrics())
    hedger = Hedger(setting.network, owner, owner, seat, executor, chains, show)
    await council.copies.publish({ETH: PRICE})
    before = await council.derive()
    assert sizes(before, account) == {chain: units(usd) for chain, usd in SIDES.items()}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(executor.run)
        nursery.start_soon(hedger.run)
        hedger.on_final(before)
        nursery.start_soon(fills, copies[HUB], account)
        while not any(one["state"] == "filled" for one in hedger.status()["trades"]):
            hedger.on_final(before)  # the same state again and again asks for nothing new
            for copy in copies.values():
                await copy.anvil.mine()
            await trio.sleep(0.05)
        await council.copies.publish({ETH: PRICE})
        after = await council.derive()
        hedger.on_final(after)
        nursery.cancel_scope.cancel()
    left = sizes(after, account)
    assert left[VENUE] == units(SIDES[VENUE]), "the larger side stays"
    net = sum(left.values()) * PRICE // 10**10
    assert 0 < net <= BAND * 600_001 // 1_000_000
    (told,) = hedger.status()["trades"]
    assert "short on chain" in told["why"]
    refuses_others(hedger, show(after))


def refuses_others(hedger: Hedger, view: api.MarketView) -> None:
    """What a policy may not ask for, whatever it says."""
    assert hedger._seen is not None
    row = next(one for one in hedger._seen.venues if one.chain == HUB)
    view = msgspec.structs.replace(view, venues=(row,))

    def said(kind: api.StepName, size: int, **blobs: bytes) -> str:
        names = {"account": row.account, "market": row.market} | blobs
        numbers = (("size", api.Wide(size)),)
        step = api.PlanStep("x", row.chain, kind, row.venue, numbers, tuple(names.items()))
        return str(hedger._checked(view, step))

    assert "no own account" in said("open", -1, account=b"\x09" * 32)
    assert "more than the credit allows" in said("open", -units(10**6))
    assert "against a position" in said("open", units(10))
    assert "a size of" in said("reduce", units(10**6))
    assert "is no trade" in said("swap", 1)
