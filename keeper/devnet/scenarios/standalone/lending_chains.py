"""Set up the local chains of the guard's scenarios and benchmarks, and run commands against them.

Each chain has Aave v3 with borrowers, a Uniswap pool and the USDC bridge. One borrower is guarded,
and its twin has the same position without a guard.
"""

import json
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio
from eth_account import Account
from eth_account.messages import encode_typed_data

from keeper.common.errors import LocalError
from keeper.common.formatting import chain_name, gas
from keeper.common.units import ChainId, symbol
from keeper.devnet.chains import Anvil, AnvilSpec, ensure_anvil, free_port, run_anvil
from keeper.devnet.cluster import KeeperProcess, command, scaled_timeout
from keeper.devnet.contract_harness import MAX_UINT, Contract, ContractHarness, automining
from keeper.devnet.launch import PASSWORD, write_password
from keeper.devnet.playground import bridge_settings
from keeper.devnet.protocols.aave import Aave, deploy_aave
from keeper.devnet.protocols.uniswap import Uniswap, deploy_uniswap
from keeper.devnet.reaper import RegisterChild, run_reaper
from keeper.devnet.scenarios.standalone.events import logs_of
from keeper.devnet.services.cctp_attester import CctpAttester
from keeper.settings import home as home_folder
from keeper.settings.keys import Keys
from keeper.settings.network import ChainSpec, Token
from keeper.venues.aave_v3.calls import LIQUIDATION_CALL
from p2p.frost.keyfile import TEST_KDF_COST

FIRST_CHAIN_ID = 31501
USD, ETHER, E8 = 10**6, 10**18, 10**8
START_PRICE_USD = 2_000
DEBT = 12_000
"""Dollars that the guarded account and its twin each owe."""
GUARDED, TWIN = 1, 2
"""Their indices among the chain's test accounts."""
OTHERS = ((3, 13_500), (4, 12_900), (5, 11_000))
"""(test account index, dollars owed against ten ether) on each chain, all without a guard."""
RIVAL, ATTESTER_INDEX = 6, 7
"""The test accounts of a liquidator that is not a keeper, and of the bridge's attester."""
RIVAL_POLL_S = 0.5
READY_S = 60.0


@dataclass
class GuardStage:
    """One chain: a lending market, a swap pool, and the USDC bridge (CCTP).

    `domain` is the bridge's number for the chain. The guarded loan is on domain 0.
    """

    domain: int
    harness: ContractHarness
    aave: Aave
    dex: Uniswap
    weth: Contract
    usdc: Contract
    feed: Contract
    cctp: Contract

    @property
    def anvil(self) -> Anvil:
        """The chain itself."""
        return self.harness.anvil

    async def price(self, dollars: int) -> None:
        """Set the price of ether."""
        await self.price_e8(dollars * E8)

    async def price_e8(self, price: int) -> None:
        """Move the swap pool's price first and the oracle's second, as in a real market."""
        await self.dex.move(self.weth, self.usdc, (ETHER * E8, price * USD))
        await self.feed.tx("set_answer", price)

    def faucet_assets(self) -> ChainSpec:
        """Return the chain with the token that `keeper devnet fund` mints."""
        usdc = Token(symbol("USDC"), self.usdc.raw, 6)
        return ChainSpec(self.anvil.chain, contracts=(), tokens=(usdc,))

    def signed(self, typed: Any, account: int) -> str:
        """Return the signature of typed data by the test account with this index."""
        message = encode_typed_data(full_message=typed)
        return f"0x{Account.sign_message(message, self.anvil.key(account)).signature.hex()}"

    async def sign_order(self, home: Path, account: int, *options: str) -> None:
        """Sign the owner's order that allows unwinding a test account's loan as a last resort."""
        owner = self.harness.accounts[account]
        line = "guard", "order", owner, "--collateral", "WETH", "--debt", "USDC", *options
        typed = json.loads(await command(home, *line))
        order, permit = (self.signed(typed[name], account) for name in ("order", "permit"))
        until = str(typed["until"])
        await command(home, *line, "--until", until, "--signature", order, "--permit", permit)

    def sections(self) -> str:
        """Return the venue's section of `keeper.toml`."""
        # `coin` is the reserve that has the native token's price, and `sales = "all"` lets the
        # keeper sell seized collateral in any Uniswap pool.
        aave, dex = self.aave, self.dex
        return f"""
[venues.aave{self.domain}]
kind = "aave_v3"
chain = {self.anvil.chain}
pool = "{aave.pool.address}"
data = "{aave.data_provider.address}"
oracle = "{aave.oracle.address}"
coin = "WETH"
router = "{dex.router.address}"
quoter = "{dex.quoter.address}"
sales = "all"
"""


async def deploy_stage(anvil: Anvil, domain: int, cache: Path, debt: int = DEBT) -> GuardStage:
    """Set up a chain with a lending market and borrowers at the starting price."""
    harness = ContractHarness(anvil)
    async with automining(anvil):
        weth, usdc = await harness.token("WETH", 18), await harness.token("USDC", 6)
        aave = await deploy_aave(harness, cache)
        feed = await harness.feed(START_PRICE_USD * E8)
        # Loan to value, liquidation threshold and 10,000 + bonus, in basis points.
        await aave.list_reserve(weth, feed, (8000, 8300, 10500))
        await aave.list_reserve(usdc, await harness.feed(E8), (7500, 7800, 10450))
        await aave.lend(usdc, 20_000_000 * USD)
        await aave.lend(weth, 10_000 * ETHER)
        dex = await deploy_uniswap(harness, weth.address, cache)
        await dex.add_pool((usdc, weth), (20_000_000 * USD, 10_000 * ETHER))
        cctp = await harness.deploy_own(
            "DevCctp", domain, usdc.address, harness.accounts[ATTESTER_INDEX]
        )
        borrowers = [*OTHERS, *([(GUARDED, debt), (TWIN, debt)] if domain == 0 else [])]
        for borrower, owed in borrowers:
            user = harness.accounts[borrower]
            await aave.borrow(user, weth, 10 * ETHER, usdc, owed * USD)
    return GuardStage(domain, harness, aave, dex, weth, usdc, feed, cctp)


async def link_bridges(stages: Sequence[GuardStage]) -> None:
    """Register the CCTP contracts with each other."""
    for stage in stages:
        for other in stages:
            if other is not stage:
                remote = other.cctp.raw.rjust(32, b"\0")
                await stage.cctp.tx("addRemoteTokenMessenger", other.domain, remote)


@asynccontextmanager
async def linked_stages(
    cache: Path,
    announce: Callable[[str], None],
    debt: int = DEBT,
    block_times_s: Sequence[int] = (1, 1),
) -> AsyncIterator[tuple[list[GuardStage], int, RegisterChild]]:
    """Run two bridged chains; yield them, the attestation service's port, and the reaper."""
    announce("starting two chains")
    binary = await trio.to_thread.run_sync(ensure_anvil, cache)
    async with AsyncExitStack() as stack:
        reaper = await stack.enter_async_context(run_reaper())
        specs = [
            AnvilSpec(ChainId(FIRST_CHAIN_ID + at), block_time_s=block_s)
            for at, block_s in enumerate(block_times_s)
        ]
        anvils = [await stack.enter_async_context(run_anvil(binary, one, reaper)) for one in specs]
        announce(
            "deploying Aave v3 and Uniswap v3 on both (compiled the first time: half a minute)"
        )
        stages = [
            await deploy_stage(anvil, at, cache / "npm", debt) for at, anvil in enumerate(anvils)
        ]
        await link_bridges(stages)
        attester = CctpAttester(
            anvils[0].key(ATTESTER_INDEX), {stage.domain: stage.cctp for stage in stages}
        )
        async with trio.open_nursery() as nursery:
            await nursery.start(attester.run, port := free_port())
            yield stages, port, reaper
            nursery.cancel_scope.cancel()


def bridge_sections(stages: Sequence[GuardStage], port: int) -> str:
    """Return the CCTP sections of `keeper.toml`; `port` is the attestation service's."""
    ends = [(one.anvil.chain, one.cctp.raw, one.usdc.raw) for one in stages]
    return bridge_settings(ends, port, fee_ppm=200)


async def wait_until_ready(keeper: KeeperProcess) -> None:
    """Wait until a keeper's `/readyz` reports that it is ready.

    Raises:
        LocalError: it does not become ready.
    """
    with trio.move_on_after(scaled_timeout(READY_S)):
        while True:
            readiness = await keeper.ready()
            if readiness is not None and readiness["ready"]:
                return
            await trio.sleep(0.2)
    raise LocalError(f"the keeper is not ready: {await keeper.ready()}", where=str(keeper.home))


def create_keeper(
    folder: Path,
    endpoints: Mapping[ChainId, Sequence[str]],
    sections: str,
    reaper: RegisterChild,
    index: int = 0,
    mode: str = "live",
) -> tuple[KeeperProcess, Keys]:
    """Create the home of a standalone keeper; `sections` are appended to its settings."""
    home = folder / f"keeper-{index}"
    keeper = KeeperProcess(index, home, free_port(), 0, guard=reaper)
    keys = home_folder.create(
        home, None, {chain: tuple(urls) for chain, urls in endpoints.items()}, PASSWORD,
        mode=mode, p2p_port=None, http_port=keeper.http_port, password_file=write_password(folder),
        work=TEST_KDF_COST,
    )  # fmt: skip
    with (home / "keeper.toml").open("a") as file:
        file.write(sections)
    return keeper, keys


async def send_advised_gas(
    stages: Sequence[GuardStage], home: Path, announce: Callable[[str], None]
) -> int:
    """Give each account exactly the gas that the keeper advises; return the sum in wei."""
    anvils = {stage.anvil.chain: stage.anvil for stage in stages}
    rows = json.loads(await command(home, "wallet", "balances", "--json"))
    for row in rows:
        chain, wei = row["chain"], row["gas_recommended_wei"]
        await anvils[chain].rpc.call("anvil_setBalance", [row["address"], hex(wei)])
        if wei:
            announce(f"as advised, {row['account']} gets {gas(wei, chain)} on {chain_name(chain)}")
    return sum(row["gas_recommended_wei"] for row in rows)


async def liquidate(
    stage: GuardStage, borrowers: Sequence[str], *, task_status: Any = trio.TASK_STATUS_IGNORED
) -> None:
    """Liquidate each of these loans whenever its health factor is below 1."""
    rival, pool = stage.harness.accounts[RIVAL], stage.aave.pool
    await stage.usdc.tx("mint", rival, 1_000_000 * USD)
    await stage.usdc.tx("approve", pool.address, MAX_UINT, sender=rival)
    task_status.started()
    assets = stage.weth.address, stage.usdc.address
    while True:
        for borrower in borrowers:
            if await stage.aave.health(borrower) < ETHER:
                with suppress(LocalError):  # a rescue or a higher price came first
                    await pool.tx(
                        "liquidationCall", *assets, borrower, MAX_UINT, False, sender=rival
                    )
        await trio.sleep(RIVAL_POLL_S)


async def liquidated_pair(stage: GuardStage) -> tuple[bool, bool]:
    """Return whether the guarded account was liquidated, and whether its twin was."""
    logs = await logs_of(stage.aave.pool, LIQUIDATION_CALL)
    liquidated = {int(log["topics"][3], 16) for log in logs}
    guarded, twin = (int(stage.harness.accounts[at], 16) in liquidated for at in (GUARDED, TWIN))
    return guarded, twin
