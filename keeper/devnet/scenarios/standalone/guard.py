"""A standalone keeper on two chains with Aave v3 saves one account and liquidates others.

    prices fall in steps ─┬▶ guarded account: rescued with funds from the other chain
                          ├▶ its twin, the same position without a guard: liquidated
                          └▶ more borrowers on both chains: liquidated by the keeper, at a profit

The built-in fall exceeds the funds, so the account is also unwound. With the prices of a real day,
the guard runs with its default trigger and has enough funds, and the owner withdraws the rest. The
keeper is the real process, set up by the real commands. The report is read from the chains.

To unwind is to repay a loan by selling its own collateral, under an order that its owner signed.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio
from eth_utils.address import to_checksum_address

from keeper.bridges.cctp.lane import MESSAGE_RECEIVED_TOPIC, MESSAGE_SENT_TOPIC
from keeper.common.units import PPM
from keeper.devnet import control
from keeper.devnet.batch_sender import block_time
from keeper.devnet.cluster import KeeperProcess, command, scaled_timeout
from keeper.devnet.contract_harness import Contract
from keeper.devnet.flaky_rpc.profile import Profile
from keeper.devnet.flaky_rpc.socket import serve_provider
from keeper.devnet.launch import Announce
from keeper.devnet.reaper import RegisterChild
from keeper.devnet.results import verdict
from keeper.devnet.scenarios.standalone.events import UNWOUND_TOPIC, GuardEvents, logs_of
from keeper.devnet.scenarios.standalone.lending_chains import (
    DEBT,
    E8,
    ETHER,
    GUARDED,
    START_PRICE_USD,
    TWIN,
    USD,
    GuardStage,
    bridge_sections,
    create_keeper,
    linked_stages,
    liquidated_pair,
    wait_until_ready,
)
from keeper.devnet.scenarios.standalone.replay import steps_of
from keeper.guard.unwind.order import helper_of
from keeper.settings.keys import Keys
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address
from keeper.venues.aave_v3.calls import LIQUIDATION_CALL

STEPS = (1900, 1800, 1700, 1600, 1500, 1400, 1300, 1200, 1130, 1070, 1020, 970, 930, 900, 875, 850)
"""Ether prices in dollars. The full fall costs more than the guard's funds can cover."""
ANSWER_S, POLL_S = 15.0, 0.25
"""The longest wait for the keeper's answer to a price, and the pause between two looks."""
FUNDS = 5_000
"""Dollars available to the guard, enough for two rescues."""
FLOOR, UNWIND_BELOW = 1.25, 1.05
"""The health factors below which the guard uses its funds, and an unwind order's default."""
GAS_FUNDS_WEI = 100 * ETHER
VENUES = "venues.toml"
"""The settings of the venues and the bridge, in the devnet's directory, for a user's own home."""

REPLAY_PAUSE_S = 2.0
WALLET = "0x" + "12" * 20
"""The address to which the owner withdraws the guard's funds."""


@dataclass(frozen=True, slots=True)
class ScenarioInputs:
    """The scenario's inputs. Amounts are whole dollars.

    Args:
        steps: the prices of ether.
        debt: of the guarded account and of its twin, each against ten ether.
        funds: the guard's, on the other chain.
        is_replay: the prices are those of a real day.
    """

    steps: Sequence[int] = STEPS
    debt: int = DEBT
    funds: int = FUNDS
    is_replay: bool = False


def replay_of(prices: Path) -> ScenarioInputs:
    """Return the inputs for a price file. The twin reaches a health factor of 0.95 at the low.

    Raises:
        ConfigError: the file does not suit this scenario.
    """
    steps = steps_of(prices, START_PRICE_USD)
    debt = 10 * min(steps) * 83 // 95  # 10 ether · lowest price · liquidation threshold / 0.95
    return ScenarioInputs(steps, debt, debt * 3 // 4, is_replay=True)


@asynccontextmanager
async def _keeper(
    folder: Path,
    stages: Sequence[GuardStage],
    urls: Sequence[str],
    port: int,
    reaper: RegisterChild,
    script: ScenarioInputs,
) -> AsyncIterator[tuple[KeeperProcess, Keys]]:
    """Run one standalone keeper, with its funds on the second chain."""
    loan_stage, funds_stage = stages
    venues = "".join(stage.sections() for stage in stages) + bridge_sections(stages, port)
    (folder / VENUES).write_text(venues)
    provided = {stage.anvil.chain: (url,) for stage, url in zip(stages, urls, strict=True)}
    keeper, keys = create_keeper(folder, provided, venues, reaper)
    home = keeper.home
    # The operator's account liquidates, and the guard's account holds the rescue funds.
    operator_account, guard_account = (
        to_checksum_address(role_address(keys.operator, role))
        for role in (SenderRole.URGENT, SenderRole.SETTLEMENT)
    )
    for stage in stages:
        for address in (operator_account, guard_account):
            await stage.anvil.rpc.call("anvil_setBalance", [address, hex(GAS_FUNDS_WEI)])
    await funds_stage.usdc.tx("mint", guard_account, script.funds * USD)
    add = "guard", "add", loan_stage.harness.accounts[GUARDED], "--venue", "aave0"
    if script.is_replay:
        await command(home, *add)
    else:
        source = f"{funds_stage.anvil.chain}:USDC"
        await command(home, *add, "--floor", str(FLOOR), "--target", "1.6", "--from", source)
        await loan_stage.sign_order(home, GUARDED)
    try:
        await keeper.start()
        # The faucet needs anvil's own endpoints, not those of a simulated provider.
        endpoints = {stage.anvil.chain: stage.anvil.url for stage in stages}
        assets = [stage.faucet_assets() for stage in stages]
        control.write_chains(folder, endpoints, assets, keepers=[keeper])
        yield keeper, keys
    finally:
        await keeper.stop()


async def run(
    folder: Path,
    cache: Path,
    announce: Announce,
    providers: Sequence[Profile] = (),
    script: ScenarioInputs | None = None,
    keep: Callable[[dict[str, Any]], Awaitable[None]] | None = None,
) -> dict[str, Any]:
    """Play the scenario and return its report.

    Args:
        folder: where the keeper's home goes.
        cache: where programs and contracts are kept.
        announce: receives progress messages.
        providers: a simulated RPC provider's profile for each chain; none by default.
        script: the prices and amounts; the built-in fall by default.
        keep: gets the report while the chains and the keeper still run.
    """
    script = script or ScenarioInputs()
    block_times_s = [profile.mined_s for profile in providers] or (1, 1)
    async with AsyncExitStack() as stack:
        stages, port, reaper = await stack.enter_async_context(
            linked_stages(cache, announce, script.debt, block_times_s)
        )
        urls = [stage.anvil.url for stage in stages]
        for at, profile in enumerate(providers):
            urls[at] = await stack.enter_async_context(
                serve_provider(profile, stages[at].anvil.rpc)
            )
        announce("setting up a standalone keeper, and adding an account to its guard")
        async with _keeper(folder, stages, urls, port, reaper, script) as (keeper, keys):
            report = await _play(stages, keeper, keys, announce, script)
            if script.is_replay:
                announce("the owner withdraws the guard's remaining USDC")
                report |= await _withdraw(stages, keeper.home, keys, report["failed"])
            if keep is not None:
                announce(f"{_dashboard(keeper)} home: {keeper.home}")
                await keep(report)
    return report


def _dashboard(keeper: KeeperProcess) -> str:
    return f"dashboard: http://127.0.0.1:{keeper.http_port}/"


async def _play(
    stages: Sequence[GuardStage],
    keeper: KeeperProcess,
    keys: Keys,
    announce: Announce,
    script: ScenarioInputs,
) -> dict[str, Any]:
    await wait_until_ready(keeper)
    loan_stage = stages[0]
    guarded, twin = (loan_stage.harness.accounts[at] for at in (GUARDED, TWIN))
    bridges = [stage.cctp for stage in stages]
    events = GuardEvents(loan_stage.aave.pool, unwind_helper(loan_stage), bridges, guarded, twin)

    async def announce_events() -> None:
        for sentence in await events.describe_new_events():
            announce(sentence)

    announce(_dashboard(keeper))
    announce(f"guarded account: {guarded}")
    announce(f"it and an unguarded twin each owe ${script.debt:,} against 10 ether")
    lowest_health = 100 * ETHER
    for dollars in script.steps:
        end = trio.current_time() + scaled_timeout(REPLAY_PAUSE_S)
        async with trio.open_nursery() as nursery:
            for stage in stages:
                nursery.start_soon(stage.price, dollars)
        # The health factor is read before the pause, in which the guard answers this price.
        health = await loan_stage.aave.health(guarded)
        lowest_health = min(lowest_health, health)
        await announce_events()  # a rescue may have raised that health factor
        announce(f"ether at ${dollars:,}: the guarded health factor is {health / ETHER:.3f}")
        if script.is_replay:  # its pause includes the time that the prices took
            await trio.sleep_until(end)
            if dollars == min(script.steps):  # the last rescue and the liquidations need blocks
                await trio.sleep(scaled_timeout(3 * REPLAY_PAUSE_S))
        else:
            with trio.move_on_after(scaled_timeout(ANSWER_S)):  # the report shows what is missing
                while not await _has_answered(loan_stage, script):  # noqa: ASYNC110  a poll
                    await trio.sleep(POLL_S)
        await announce_events()
    status = await keeper.status() or {}
    # "desks" has one row for each venue on which the keeper liquidates.
    predicted = sum(row.get("predicted_uusd", 0) for row in status.get("desks", ()))
    announce("reading the chains")
    return await _report(stages, keys, predicted, script, lowest_health)


async def _has_answered(stage: GuardStage, script: ScenarioInputs) -> bool:
    """Return whether the chain shows all that the keeper has to do at the current price."""
    guarded, twin = (stage.harness.accounts[at] for at in (GUARDED, TWIN))
    if await stage.aave.health(twin) < ETHER and not (await liquidated_pair(stage))[1]:
        return False
    _, debt_e8, *_, health = await stage.aave.pool.call("getUserAccountData", guarded)
    has_funds = script.debt - debt_e8 / E8 < 0.99 * script.funds  # the bridge takes a fee
    return bool(health / ETHER >= (FLOOR if has_funds else UNWIND_BELOW))


async def _withdraw(
    stages: Sequence[GuardStage], home: Path, keys: Keys, failed: list[str]
) -> dict[str, Any]:
    """Withdraw the guard's USDC on both chains, and return the report's entries for that."""

    async def held(account: str) -> int:
        return sum([await stage.usdc.call("balanceOf", account) for stage in stages])

    guard = to_checksum_address(role_address(keys.operator, SenderRole.SETTLEMENT))
    left = await held(guard)
    await command(
        home,
        "wallet",
        "withdraw",
        WALLET,
        "--account",
        "guard",
        "--token",
        "USDC",
        "--yes",
        "--unused-receiver",
    )
    received = await held(WALLET)
    if not left or received != left or await held(guard):
        failed = [*failed, "the owner withdraws what is left"]
    return {"withdrawn": round(received / USD, 2), "ok": not failed, "failed": failed}


async def _report(
    stages: Sequence[GuardStage],
    keys: Keys,
    predicted: int,
    script: ScenarioInputs,
    lowest_health: int,
) -> dict[str, Any]:
    """Return the report, computed from the chains."""
    loan_stage = stages[0]
    guarded = loan_stage.harness.accounts[GUARDED].lower()
    closed, earned = list[tuple[int, str]](), 0
    for stage in stages:
        logs = await logs_of(stage.aave.pool, LIQUIDATION_CALL)
        closed += [(stage.domain, "0x" + log["topics"][3][-40:]) for log in logs]
        earned += await _earned(stage, to_checksum_address(keys.address), script.steps[-1])
    lost = {borrower for borrower in closed if borrower == (0, guarded)}
    sent_at = [
        await block_time(stage.anvil.rpc, log["blockNumber"])
        for stage in stages
        for log in await logs_of(stage.cctp, MESSAGE_SENT_TOPIC)
    ]
    arrived = [
        await block_time(stage.anvil.rpc, log["blockNumber"])
        for stage in stages
        for log in await logs_of(stage.cctp, MESSAGE_RECEIVED_TOPIC)
    ]
    latencies = [
        after - before for before, after in zip(sorted(sent_at), sorted(arrived), strict=False)
    ]
    health = await loan_stage.aave.health(loan_stage.harness.accounts[GUARDED])
    value = {
        "guarded_saved": int(not lost and health > ETHER),
        "lowest_health": round(lowest_health / ETHER, 3),
        "guarded_liquidated": len(lost),
        "unguarded_liquidated": len(set(closed) - lost),
        "profit_predicted": round(predicted / PPM, 2),
        "profit_realised": round(earned / PPM, 2),
        "transfers": len(arrived),
        "latency": max(latencies, default=0),
        "unwound": len(await logs_of(unwind_helper(loan_stage), UNWOUND_TOPIC)),
    }
    twin = 0, loan_stage.harness.accounts[TWIN].lower()
    checks = {
        "the guarded account is saved": value["guarded_saved"] == 1,
        "its twin without a guard is liquidated": twin in closed,
        "funds came from the other chain": value["transfers"] > 0,
        "it was unwound once they were spent": script.is_replay or value["unwound"] > 0,
        "it was never liquidatable": not script.is_replay or lowest_health >= ETHER,
        "liquidations earned money": earned > 0,
    }
    return value | verdict(checks)


def unwind_helper(stage: GuardStage) -> Contract:
    """Return the contract that unwinds loans of a chain's market, whether deployed or not."""
    return Contract(stage.harness, to_checksum_address(helper_of(stage.aave.pool.raw)), ())


async def _earned(stage: GuardStage, account: str, price: int) -> int:
    """Return the µUSD earned by liquidations on a chain: current holdings less initial ones."""
    usdc = await stage.usdc.call("balanceOf", account)
    native = (
        int(await stage.anvil.rpc.call("eth_getBalance", [account, "latest"]), 16) - GAS_FUNDS_WEI
    )
    ether = await stage.weth.call("balanceOf", account) + native
    return int(usdc) + int(ether) * price * USD // ETHER
