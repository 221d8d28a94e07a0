"""What the guard costs and how fast it reacts, with the real process behind counting providers.

Each keeper is set up by the tutorial's commands against real Aave v3 on a local chain with 200 ms
blocks. The idle window is longer than the period at which a funds chain is read. Requests that are
due only every half hour or hour fall outside it; a simulated day shows the guard's share of those.
"""

import json
import os
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path

import structlog.testing
import trio
import trio.testing

from keeper.cli.guard.options import settings_of
from keeper.common.storage.store import Store
from keeper.devnet.chains import ensure_anvil, free_port
from keeper.devnet.cluster import KeeperProcess, keeper_command
from keeper.devnet.contract_harness import MAX_UINT
from keeper.devnet.flaky_rpc.profile import load
from keeper.devnet.flaky_rpc.provider import Provider, serve
from keeper.devnet.scenarios.standalone.lending_chains import command
from keeper.guard.orders.model import (
    BridgeKind,
    BridgeOrder,
    Funds,
    Loan,
    Order,
    SignedProtectOrder,
    Source,
)
from keeper.guard.rescue import GuardedAccount
from keeper.guard.store import GuardStore
from keeper.transactions.request import Mode
from scripts.benches._figure import at_least, at_most, figure
from scripts.benches._resource_usage import resident_mb
from tests.support.base_arbitrum_chains import ARBITRUM, BASE, BASE_DOMAIN, MESSENGER, Stage, staged
from tests.support.guard_memory_chains import SETTINGS, GuardEnv
from tests.support.order_terms import USD, raw, repayment, terms_of
from tests.support.orders import deploy_protect, sign

IDLE_S, RESCUE_S, DAY_S = 169, 40, 86_400
FREE_PLANS = ("alchemy-free", "infura-free", "base-public")
MANY, SAVER = 1_000, 3
WITH_ORDERS = "_orders"
FALLEN, CRASHED = 1_750, 1_560
"""The prices of ether at which a loan has a health factor of 1.21 and of 1.08."""


@dataclass
class Keeper:
    """A running keeper. Only its first account has a floor that the price fall crosses."""

    name: str
    owner: str
    base: Provider
    arbitrum: Provider
    has_orders: bool
    pid: int


async def give_orders(stage: Stage, home: Path, borrower: str, executor: str) -> None:
    """Give a loan a protection order and a bridge order, with a saver's funds on both chains."""
    base, orders = stage.harnesses[BASE], list[SignedProtectOrder[Order]]()
    saver = base.accounts[SAVER]
    for chain, harness in stage.harnesses.items():
        terms = terms_of(chain, saver, Funds(Source.TOKEN, stage.usdc[chain].raw), executor)
        order: Order = (
            repayment(terms, Loan(stage.aave.pool.raw, raw(borrower)), terms.funds.asset)
            if chain == BASE
            else BridgeOrder(terms, BridgeKind.CCTP, raw(MESSENGER), BASE, 0, BASE_DOMAIN)
        )
        orders.append(sign(order, base.anvil.key(SAVER)))
        protect = await deploy_protect(harness)
        await stage.usdc[chain].tx("mint", saver, 10_000 * USD)
        await stage.usdc[chain].tx("approve", protect.address, MAX_UINT, sender=saver)
    with closing(GuardStore(Store(home / "guard.db"))) as store:
        store.save_signed(store.guarded_accounts()[0], *orders)


@asynccontextmanager
async def keeper(
    stage: Stage, folder: Path, plan: str, owners: Sequence[str], variant: str = ""
) -> AsyncIterator[Keeper]:
    """Set up a keeper behind a provider's plan, and run it until all accounts are protected."""
    name, orders = f"{plan.replace('-', '_')}_{len(owners)}{variant}", variant == WITH_ORDERS
    home, port = folder / name, free_port()
    base, arbitrum = (
        Provider(load(plan), stage.harnesses[chain].anvil.rpc) for chain in (BASE, ARBITRUM)
    )
    async with serve(base) as first, serve(arbitrum) as second:
        rpc = f"--rpc=base={first}", f"--rpc=arbitrum={second}"
        options = "--standalone", "--quick-keys", "--mode=live", f"--http-port={port}", *rpc
        await trio.run_process(
            [*keeper_command(), "init", str(home), *options], capture_stdout=True
        )
        stage.localize(home)
        add = "guard", "add", owners[0], "--venue", "aave_v3@base", "--floor", "1.25", "--json"
        rows = {row["name"]: row["says"] for row in json.loads(await command(home, *add))}
        dollars = 0 if orders else 10_000
        await stage.fund(rows["funds at"], dollars * len(owners), dollars)
        if orders:
            await give_orders(stage, home, owners[0], rows["funds at"])
        with closing(GuardStore(Store(home / "guard.db"))) as store:
            for owner in owners[1:]:
                store.save_account(
                    GuardedAccount(bytes.fromhex(owner[2:]), "base", settings_of(None, None, None))
                )
        process = KeeperProcess(0, home, port, 0)
        await process.start()
        try:
            with trio.fail_after(90):
                states: set[str] = set()
                while states != {"protected"}:
                    await trio.sleep(1)
                    states = {
                        row["protection"]
                        for row in (await process.status() or {}).get("guards", ())
                    }
            assert process.process is not None
            yield Keeper(name, owners[0], base, arbitrum, orders, process.process.pid)
        finally:
            with trio.CancelScope(shield=True):
                await process.stop()


async def idle(keepers: Sequence[Keeper]) -> list[bool]:
    """Count the billed calls of keepers that have nothing to do."""
    await trio.sleep(20)  # for the first search for loans; `guard_search` measures a whole hour
    for instance in keepers:
        instance.base.meter.reset()
        instance.arbitrum.meter.reset()
    await trio.sleep(IDLE_S)
    goals = []
    for instance in keepers:
        reads = [row.began for row in instance.base.meter.timeline if "eth_call" in row.methods]
        goals += [
            at_most(
                f"night_calls_base_{instance.name}",
                instance.base.meter.calls_a_day(),
                "a day",
                20_000,
            ),
            at_most(
                f"night_calls_funds_chain_{instance.name}",
                instance.arbitrum.meter.calls_a_day(),
                "a day",
                3_500,
            ),
            at_most(
                f"night_read_interval_{instance.name}",
                (reads[-1] - reads[0]) / (len(reads) - 1),
                "s",
                5,
            ),
        ]
    return goals


async def rescue(stage: Stage, keepers: Sequence[Keeper], price: int = FALLEN) -> list[bool]:
    """Let the price fall, and count the round trips of each rescue."""
    anvil = stage.harnesses[BASE].anvil
    anvil.is_paused = True
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stage.price, price)
        await trio.sleep(0.3)
        fell = trio.current_time()  # taken before the block, so that no round trip is missed
        await anvil.mine()
        anvil.is_paused = False
    took: dict[str, float] = {}
    while len(took) < len(keepers) and trio.current_time() - fell < RESCUE_S:
        await trio.sleep(0.25)
        for instance in keepers:
            if instance.name not in took and await stage.aave.health(instance.owner) > 14 * 10**17:
                took[instance.name] = trio.current_time() - fell
    goals = []
    for instance in keepers:
        goals.append(at_least(f"night_rescued_{instance.name}", instance.name in took, "", 1))
        if instance.name in took:
            figure(f"night_rescue_{instance.name}", took[instance.name], "s")
            sends = [
                row
                for row in instance.base.meter.timeline
                if "eth_sendRawTransaction" in row.methods
            ]
            batched = sends[0].methods.count("eth_sendRawTransaction") > 1
            approvals = 0 if batched or instance.has_orders else 1  # they are sent first
            trips = instance.base.meter.round_trips(fell, approvals)
            goals.append(at_most(f"night_round_trips_{instance.name}", trips, "", 4))
    await stage.price(2_000)
    return goals


def memory(keepers: Sequence[Keeper]) -> list[bool]:
    """Measure the resident memory after a rescue. The goal is for one loan without orders."""
    first, *others = keepers
    for instance in others:
        figure(f"night_memory_{instance.name}", resident_mb(instance.pid), "MB")
    return [at_most(f"night_memory_{first.name}", resident_mb(first.pid), "MB", 80)]


async def processes(folder: Path) -> list[bool]:
    """Measure keepers with 1 and 100 accounts or with orders on free plans, then one with 1,000."""
    binary = await trio.to_thread.run_sync(ensure_anvil, Path.home() / ".cache" / "flowkeeper")
    async with staged(binary) as stage:
        owners = await stage.open_loans(MANY + len(FREE_PLANS) + 3)
        *firsts, ordered, low, last = owners[MANY - 1 :]
        async with AsyncExitStack() as stack:
            groups = [(plan, [owner]) for plan, owner in zip(FREE_PLANS, firsts, strict=False)]
            groups.append((FREE_PLANS[0], [firsts[-1], *owners[:99]]))
            keepers = [
                await stack.enter_async_context(keeper(stage, folder, *group)) for group in groups
            ]
            with_orders = keeper(stage, folder, FREE_PLANS[0], [ordered], WITH_ORDERS)
            keepers.append(await stack.enter_async_context(with_orders))
            goals = await idle(keepers) + await rescue(stage, keepers) + memory(keepers)
        async with keeper(stage, folder, FREE_PLANS[0], [low], "_low") as crashed:
            goals += await rescue(stage, [crashed], CRASHED)
        async with keeper(stage, folder, "alchemy-paid", [last, *owners[: MANY - 1]]) as large:
            return goals + await rescue(stage, [large])


async def cpu_per_reading(accounts: int) -> float:
    """Return the CPU seconds per reading of accounts that are all in danger and short of funds."""
    async with GuardEnv(500 * accounts, 0, [SETTINGS] * accounts, mode=Mode.SHADOW).run() as env:
        env.price = 1_750
        await trio.sleep(20)
        began, requests = time.process_time(), env.home.requests
        await trio.sleep(60)
        return (time.process_time() - began) / (env.home.requests - requests)


async def simulated_day() -> tuple[int, int]:
    """Return the requests of an idle guard to its venue's chain and to its funds chain."""
    async with GuardEnv(5_000, 5_000).run() as env:
        await trio.sleep(DAY_S)
        return env.home.requests, env.away.requests


def in_memory() -> list[bool]:
    """Measure what needs no real process."""

    def clock() -> trio.testing.MockClock:
        return trio.testing.MockClock(autojump_threshold=0)

    with structlog.testing.capture_logs():
        few, many = (trio.run(cpu_per_reading, count, clock=clock()) for count in (100, MANY))
        base, funds = trio.run(simulated_day, clock=clock())
    figure("night_cpu_1000_endangered", 1000 * many, "ms a reading")
    return [
        at_most("night_cpu_1000_against_100", many / few, "times", 15),
        at_most("night_calls_base_simulated_day", base, "a day", 20_000),
        at_most("night_calls_funds_chain_simulated_day", funds, "a day", 3_500),
    ]


def main() -> int:
    """Print the figures; return 1 if a goal is missed."""
    os.environ["KEEPER_PASSWORD"] = "bench"
    with tempfile.TemporaryDirectory() as folder:
        goals = trio.run(processes, Path(folder))
    return int(not all([*goals, *in_memory()]))


if __name__ == "__main__":
    sys.exit(main())
