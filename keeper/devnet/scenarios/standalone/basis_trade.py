"""A basis trade under guard: a long on real Aave v3, and a short on a stand-in Hyperliquid.

    ether rises ─▶ the reserve on a second chain is deposited over CCTP
                ─▶ once it is spent, the short is reduced, and Aave collateral is sold to match
    ether crashes ─▶ the loan is unwound, and the short is reduced to match

A second pair has spot ether on Hyperliquid against a short on a stand-in OKX. When ether rises,
that short is reduced, and the coins are sold to match.

The long and the short are the legs of a pair. To unwind is to repay a loan by selling its
collateral. The unguarded twin has the same positions and the same capital, with the reserve split
between its legs. The keeper is the process that an operator runs, and the operator's commands set
it up. Every figure of the report is read from the chains and from the stand-in.
"""

import json
import threading
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any

import trio
from eth_utils.address import to_checksum_address

from keeper.common.errors import LocalError
from keeper.common.formatting import ratio
from keeper.common.units import NO_DEBT, ChainId
from keeper.devnet.chains import AnvilSpec, ensure_anvil, run_anvil
from keeper.devnet.cluster import KeeperProcess, command, scaled_timeout
from keeper.devnet.contract_harness import Contract, ContractHarness, automining
from keeper.devnet.exchanges.ledger import KEY_FILE
from keeper.devnet.exchanges.okx import StandInOkx
from keeper.devnet.hyperliquid import forwarder
from keeper.devnet.hyperliquid.exchange import StandInExchange
from keeper.devnet.hyperliquid.server import serve, serve_http
from keeper.devnet.reaper import run_reaper
from keeper.devnet.results import verdict
from keeper.devnet.scenarios.standalone.guard import GAS_FUNDS_WEI
from keeper.devnet.scenarios.standalone.lending_chains import (
    ETHER,
    FIRST_CHAIN_ID,
    START_PRICE_USD,
    USD,
    GuardStage,
    create_keeper,
    deploy_stage,
)
from keeper.guard.margin.trigger import health_at
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address

GUARDED, TWIN = 6, 7
"""The two traders' indices among the chain's test accounts."""
SIZE, DEBT, MARGIN, RESERVE = 10, 14_000, 3_000, 1_000
"""Ether in each leg; and dollars of the loan, of the short's margin, and of the reserve."""
OKX_MARGIN = 1_500
PRICES = (2_085, 2_150, 1_800, 1_570, 1_450, 1_350)
BAND = 200
"""The open delta that the pair tolerates: |long − short| · price, in dollars."""
STEP_S, STEP_LIMIT_S, FORWARD_S = 5.5, 60.0, 2.0
"""Each price lasts `STEP_S`, so that an idle guard polls it, and then until the guard is idle.
`FORWARD_S` is the delay of a bridged deposit."""
CONSTANT_HEALTHS = ratio(NO_DEBT), ratio(health_at(1))
"""The health in /status of coins at any price, and of a position far from liquidation."""


@dataclass
class BasisStage:
    """The venues. `lock` is held while the stand-in is read or changed.

    `lending` is the chain with Aave and a swap pool. `usdc` and the CCTP `messenger` are on the
    reserve's chain.
    """

    lending: GuardStage
    usdc: Contract
    messenger: Contract
    exchange: StandInExchange = field(default_factory=StandInExchange)
    okx: StandInOkx = field(default_factory=StandInOkx)
    lock: threading.Lock = field(default_factory=threading.Lock)
    deposits: int = 0
    peak_delta: float = 0.0

    def address(self, trader_index: int) -> str:
        """Return a trader's address."""
        return self.lending.harness.accounts[trader_index].lower()

    async def open_pairs(self) -> None:
        """Give both traders their positions."""
        stage = self.lending
        for trader_index, extra in ((GUARDED, 0), (TWIN, RESERVE // 2)):
            owner = stage.harness.accounts[trader_index]
            await stage.aave.borrow(
                owner, stage.weth, SIZE * ETHER, stage.usdc, (DEBT - extra) * USD
            )
            self.exchange.deposit(owner.lower(), MARGIN + extra)
            self.exchange.open(owner.lower(), "ETH", -SIZE)

    async def sizes(self) -> tuple[float, float]:
        """Return the guarded trader's ether on Aave, and the size of the short."""
        stage = self.lending
        # Nobody borrows the ether, so it earns nothing. A read with interest can fail while anvil
        # mines, because it then sees the new state with the old block's time.
        a_token = await stage.aave.a_token(stage.weth)
        supplied = await a_token.call("scaledBalanceOf", stage.harness.accounts[GUARDED])
        with self.lock:
            short = self.exchange.traders[self.address(GUARDED)].positions.get("ETH")
            return supplied / ETHER, float(-short.size) if short else 0.0

    async def delta(self) -> float:
        """Return the larger open delta of the guarded pairs, in dollars."""
        long, short = await self.sizes()
        with self.lock:
            coins = self.exchange.traders[self.address(GUARDED)].ether + self.okx.size("ETH")
        delta = max(abs(long - short), abs(float(coins))) * float(self.exchange.markets["ETH"].mark)
        self.peak_delta = max(self.peak_delta, delta)
        return delta

    async def forward(self) -> None:
        """Credit the exchange with the USDC that the bridge (CCTP) burns, until cancelled."""
        topics = ["0x" + forwarder.BURNED_TOPIC.hex()]
        query = {"address": self.messenger.address, "topics": topics, "fromBlock": "0x0"}
        while True:
            logs = await self.messenger.chain.anvil.rpc.call("eth_getLogs", [query])
            await trio.sleep(FORWARD_S)
            with self.lock:
                for log in logs[self.deposits :]:
                    forwarder.forward(self.exchange, bytes.fromhex(log["data"][2:]))
            self.deposits = len(logs)

    def sections(self, url: str, circle: str) -> str:
        """Return the venues' sections of `keeper.toml`."""
        return f"""{self.lending.sections()}liquidate = false

[exchanges.hyperliquid]
url = "{url}"
testnet = true
cctp_service = "{circle}"

[exchanges.hyperliquid.deposits.{self.usdc.chain.anvil.chain}]
domain = 3
messenger = "{self.messenger.address}"
token = "{self.usdc.address}"
"""


async def start_venues(
    stack: AsyncExitStack, folder: Path, cache: Path
) -> tuple[BasisStage, KeeperProcess]:
    """Start the venues, and make a funded home in shadow mode that guards nothing yet."""
    binary = await trio.to_thread.run_sync(ensure_anvil, cache)
    reaper = await stack.enter_async_context(run_reaper())
    anvils = [
        await stack.enter_async_context(
            run_anvil(binary, AnvilSpec(ChainId(FIRST_CHAIN_ID + at), block_time_s=1), reaper)
        )
        for at in range(2)
    ]
    guard_stage = await deploy_stage(anvils[0], 0, cache / "npm")
    reserve_chain = ContractHarness(anvils[1])
    endpoints = {anvil.chain: (anvil.url,) for anvil in anvils}
    keeper, keys = create_keeper(folder, endpoints, "", reaper, mode="shadow")
    funds = to_checksum_address(role_address(keys.operator, SenderRole.SETTLEMENT))
    async with automining(anvils[0]), automining(anvils[1]):
        usdc = await reserve_chain.token("USDC", 6)
        stage = BasisStage(
            guard_stage, usdc, await reserve_chain.deploy_own("DevHookMessenger", usdc.address)
        )
        await stage.open_pairs()
        await usdc.tx("mint", funds, RESERVE * USD)
    for anvil in anvils:
        for account in (funds, to_checksum_address(keys.address)):
            await anvil.rpc.call("anvil_setBalance", [account, hex(GAS_FUNDS_WEI)])
    url = stack.enter_context(serve(stage.exchange.handle, stage.lock))
    with (keeper.home / "keeper.toml").open("a") as file:
        file.write(stage.sections(url, stack.enter_context(serve(forwarder.fees))))
    return stage, keeper


async def _guard_pair(stage: BasisStage, home: Path) -> None:
    """Run the commands of docs/tutorials/guard-a-hedged-position.md."""
    owner = stage.address(GUARDED)
    await command(home, "guard", "add", owner, "--venue", "hyperliquid")
    await command(home, "guard", "add", owner, "--venue", "aave0", "--target", "auto")
    key = json.loads(await command(home, "guard", "key", "hyperliquid", "--json"))
    signature = stage.lending.signed(key["approval"], GUARDED)
    approval = "--nonce", str(key["nonce"]), "--signature", signature
    await command(home, "guard", "key", "hyperliquid", *approval)
    await command(home, "guard", "pair", "aave0:ETH", "hyperliquid:ETH", "--band", str(BAND))
    await command(home, "mode", "live")
    await stage.lending.sign_order(home, GUARDED, "--venue", "aave0", "--hedge")


async def _guard_coins(stack: AsyncExitStack, stage: BasisStage, home: Path) -> None:
    """Open and declare the pair of spot ether and a short on OKX."""
    owner = stage.address(GUARDED)
    stage.exchange.traders[owner].ether, stage.okx.cash = Decimal(SIZE), Decimal(OKX_MARGIN)
    stage.okx.open("ETH", -SIZE)
    (home / "okx.toml").write_text(KEY_FILE)
    (home / "okx.toml").chmod(0o600)
    url = stack.enter_context(serve_http(stage.okx.handle, stage.lock))
    with (home / "keeper.toml").open("a") as file:
        file.write(f'\n[exchanges.okx]\nurl = "{url}"\napi_key_file = "okx.toml"\n')
    for venue in ("hyperliquid/spot", "okx"):
        await command(home, "guard", "add", owner, "--venue", venue)
    await command(home, "guard", "pair", "hyperliquid/spot:ETH", "okx:ETH", "--band", str(BAND))


async def _healths(keeper: KeeperProcess) -> list[str]:
    rows = (await keeper.status() or {}).get("guards", ())
    return [row["health"] for row in rows]


async def _hold_price(stage: BasisStage, keeper: KeeperProcess, before: list[str]) -> None:
    """Wait for one step, and on a busy machine until the health factors show the new price."""
    earliest = trio.current_time() + STEP_S
    with trio.move_on_after(scaled_timeout(STEP_S)):
        while True:
            await trio.sleep(STEP_S / 10)
            await stage.delta()
            now = await _healths(keeper) if trio.current_time() >= earliest else []
            pairs = zip(now, before, strict=False)
            if now and all(new != old or new in CONSTANT_HEALTHS for new, old in pairs):
                return


async def _settled(stage: BasisStage, keeper: KeeperProcess) -> float:
    """Wait until the guard has read both legs and is idle; return the open delta then."""
    with trio.move_on_after(scaled_timeout(STEP_LIMIT_S)):
        while True:
            rows = (await keeper.status() or {}).get("guards") or [{"protection": "unknown"}]
            busy = any(row["protection"] in ("rescuing", "overdue", "unknown") for row in rows)
            if await stage.delta() <= BAND and not busy:
                break
            await trio.sleep(0.3)
    return await stage.delta()


async def play(
    stage: BasisStage, keeper: KeeperProcess, announce: Callable[[str], None]
) -> dict[str, Any]:
    """Run the keeper through the prices, and return the report."""
    lost, deltas = set[int](), []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stage.forward)
        try:
            await keeper.start()
            await _settled(stage, keeper)
            if not await keeper.status():
                raise LocalError("the keeper did not start", where=str(keeper.home))
            for dollars in PRICES:
                before = await _healths(keeper)
                await stage.lending.price(dollars)
                with stage.lock:
                    stage.exchange.set_mark("ETH", Decimal(dollars))
                    stage.okx.set_mark("ETH", dollars)
                for trader_index in (GUARDED, TWIN):
                    owner = stage.lending.harness.accounts[trader_index]
                    health = await stage.lending.aave.health(owner)
                    if health < ETHER or stage.exchange.traders[owner.lower()].liquidations:
                        lost.add(trader_index)
                await _hold_price(stage, keeper, before)
                deltas.append(await _settled(stage, keeper))
                long, short = await stage.sizes()
                announce(f"ether at ${dollars:,}: long {long:.2f}, short {short:.2f}")
        finally:
            await keeper.stop()
        nursery.cancel_scope.cancel()
    value = {
        "guarded_liquidated": int(GUARDED in lost),
        "unguarded_liquidated": int(TWIN in lost),
        "max_open_delta_usd": round(max(deltas), 2),
        "delta_band_usd": BAND,
        "peak_delta_between_legs_usd": round(stage.peak_delta, 2),
        "size_kept": round(min(await stage.sizes()) / SIZE, 4),
        "spot_kept": round(float(stage.exchange.traders[stage.address(GUARDED)].ether) / SIZE, 4),
        "deposits": stage.deposits,
        "orders": sum(action["type"] == "order" for action in stage.exchange.executed),
    }
    checks = {
        "the guarded pair survives": GUARDED not in lost,
        "its unguarded twin is liquidated": TWIN in lost,
        "the delta is inside its band after every price": max(deltas) <= BAND,
        "the reserve came from the other chain": stage.deposits > 0,
        "part of the pair is kept": 0 < value["size_kept"] < 1,
        "the short on OKX survives, and no order is refused": not (
            stage.okx.liquidated or stage.okx.refusals
        ),
    }
    return value | verdict(checks)


async def run(folder: Path, cache: Path, announce: Callable[[str], None]) -> dict[str, Any]:
    """Play the scenario with the keeper's home in a folder, and return its report."""
    async with AsyncExitStack() as stack:
        announce(
            f"starting two chains, Aave v3 and a stand-in Hyperliquid,"
            f" with ether at ${START_PRICE_USD:,}"
        )
        stage, keeper = await start_venues(stack, folder, cache)
        announce("putting both legs under guard, and declaring them a pair")
        await _guard_pair(stage, keeper.home)
        await _guard_coins(stack, stage, keeper.home)
        return await play(stage, keeper, announce)
