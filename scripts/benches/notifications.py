"""Measure how soon a local receiver gets one alert for a fault, and one for its recovery.

    a standalone keeper on three chains ─▶ endpoint, chain, gas, guard, disk
    one keeper of four ─▶ breaker, quorum

The nodes are real keeper processes. The standalone keeper's home is on a tmpfs that can be filled
instantly. Mounting it requires root, so other users get no disk figures.
"""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import trio
from eth_utils.address import to_checksum_address

from keeper.common.units import ChainId
from keeper.devnet.chains import Anvil, AnvilSpec, ensure_anvil, free_port, run_anvil
from keeper.devnet.cluster import Cluster, KeeperProcess
from keeper.devnet.feeds import Feeds, first_prices
from keeper.devnet.launch import PASSWORD, run_cluster
from keeper.devnet.reaper import run_reaper
from keeper.devnet.scenarios.lending_chains import (
    ETHER,
    FIRST_CHAIN_ID,
    GUARDED,
    START_PRICE_USD,
    USD,
    GuardStage,
    command,
    deploy_stage,
)
from keeper.devnet.scenarios.liquidation import MARKET, all_sealed
from keeper.node.monitoring.kinds import ALERT_KINDS
from keeper.settings import home as home_folder
from keeper.settings.keys import Keys
from keeper.transactions.key_derivation import role_address
from keeper.transactions.request import SenderRole
from keeper.web.client import get_json
from p2p.frost.keyfile import TEST_KDF_COST
from scripts.benches._figure import at_most, figure
from tests.support.alert_receiver import Receiver
from tests.support.anvil import frozen

LIMIT_S = 30.0
TIMEOUT_S = 90.0
AFTER_S = 12.0
"""The pause between two faults, in which a duplicate alert would arrive."""
CACHE = Path.home() / ".cache" / "flowkeeper"
SLOW = ALERT_KINDS["slow"].title.removesuffix("."), ALERT_KINDS["slow"].resolved
"""Alerts caused by a loaded machine, which are not counted for a fault."""
Act = Callable[[], Awaitable[object]]


@dataclass(frozen=True)
class Fault:
    """A fault to inject, and its repair.

    Args:
        name: the name of its figures.
        began, over: the endings of the two alerts' titles.
        breaks, mends: inject and repair the fault, and return once that has taken effect.
    """

    name: str
    began: str
    over: str
    breaks: Act
    mends: Act


async def play(faults: list[Fault], receiver: Receiver) -> bool:
    """Inject the faults in turn; print the figures and return whether all goals are met."""
    goals_met = []
    for fault in faults:
        before = len(receiver.came)
        for moment, title, act in (
            ("began", fault.began, fault.breaks),
            ("over", fault.over, fault.mends),
        ):
            await act()
            at = time.monotonic()
            took = await _received_at(receiver, before, title) - at
            goals_met.append(at_most(f"messages.{fault.name}.{moment}", took, "s", LIMIT_S))
        await trio.sleep(AFTER_S)
        titles = [title for _, title in receiver.came[before:] if not title.endswith(SLOW)]
        print(fault.name, titles, file=sys.stderr)
        goals_met.append(
            figure(f"messages.{fault.name}.count", len(titles), "", "= 2", len(titles) == 2)
        )
    return all(goals_met)


async def _received_at(receiver: Receiver, since: int, title: str) -> float:
    """Return when a message with this title came, or infinity."""
    with suppress(trio.TooSlowError), trio.fail_after(TIMEOUT_S):
        while True:
            for at, message in receiver.came[since:]:
                if message.endswith(f": {title}"):
                    return at
            await trio.sleep(0.05)
    return float("inf")


async def _ready(keeper: KeeperProcess) -> None:
    with trio.fail_after(TIMEOUT_S):
        while not ((message := await keeper.ready()) and message["ready"]):  # noqa: ASYNC110
            await trio.sleep(0.2)


# one keeper alone


class Disk:
    """A file system that holds a home, and can be full at once."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        folder.mkdir()

    @asynccontextmanager
    async def mounted(self) -> AsyncIterator[bool]:
        """Mount it for the length of the block; yield whether that is allowed here."""
        done = os.geteuid() == 0 and self._mount("size=8g") == 0
        try:
            yield done
        finally:
            if done:
                await trio.run_process(["umount", str(self.folder)])

    def _mount(self, options: str) -> int:
        arguments = ["mount", "-t", "tmpfs", "-o", options, "keeper", str(self.folder)]
        return subprocess.run(arguments, check=False).returncode

    async def fill(self) -> None:
        """Fill the disk by shrinking it to its contents."""
        state = os.statvfs(self.folder)
        used = (state.f_blocks - state.f_bfree) * state.f_frsize
        assert self._mount(f"remount,size={used}") == 0

    async def empty(self) -> None:
        """Restore the free space."""
        assert self._mount("remount,size=8g") == 0


def _home(
    home: Path, anvils: list[Anvil], stages: list[GuardStage], receiver: Receiver
) -> tuple[int, Keys]:
    """Make a home; return its port and keys."""
    password, port = home.parent / "password", free_port()
    password.write_text(PASSWORD + "\n")
    password.chmod(0o600)
    keys = home_folder.create(
        home, None, {anvil.chain: (anvil.url,) for anvil in anvils}, PASSWORD, mode="live",
        p2p_port=None, http_port=port, password_file=password, work=TEST_KDF_COST,
    )  # fmt: skip
    with (home / "keeper.toml").open("a") as file:
        file.write("".join(stage.sections() for stage in stages) + _notify(receiver))
    return port, keys


def _notify(receiver: Receiver) -> str:
    return f'\n[notify]\nurls = ["{receiver.url}"]\n'


async def standalone(folder: Path, receiver: Receiver) -> bool:
    """Measure a keeper without a network."""
    binary = await trio.to_thread.run_sync(ensure_anvil, CACHE)
    disk = Disk(folder / "disk")
    async with AsyncExitStack() as stack:
        reaper = await stack.enter_async_context(run_reaper())
        anvils = [
            await stack.enter_async_context(
                run_anvil(binary, AnvilSpec(ChainId(FIRST_CHAIN_ID + at)), reaper)
            )
            for at in range(3)
        ]
        # A chain without a venue is hardly read, so each chain that gets a fault has one.
        stages = [await deploy_stage(anvil, at, CACHE / "npm") for at, anvil in enumerate(anvils)]
        stage = stages[0]
        mounted = await stack.enter_async_context(disk.mounted())
        home = disk.folder / "home"
        port, keys = _home(home, anvils, stages, receiver)
        urgent, settlement = (
            to_checksum_address(role_address(keys.operator, role))
            for role in (SenderRole.URGENT, SenderRole.SETTLEMENT)
        )
        for anvil in anvils:
            for account in (urgent, settlement):
                await anvil.rpc.call("anvil_setBalance", [account, hex(100 * ETHER)])
        borrower = stage.harness.accounts[GUARDED]
        for anvil in anvils:
            await command(home, "venue", "deploy-helper", "--chain", str(anvil.chain))
        arguments = ("--venue", "aave0", "--floor", "1.25", "--target", "1.3")
        await command(home, "guard", "add", borrower, *arguments)
        keeper = KeeperProcess(0, home, port, 0, guard=reaper)
        await keeper.start()
        stack.push_async_callback(keeper.stop)
        await _ready(keeper)
        await trio.sleep(AFTER_S)
        faults = _chain_faults(anvils[1], anvils[2], urgent)
        faults.append(
            Fault(
                "guard_funds",
                "A guard lacks funds",
                "The guard has funds again",
                partial(stage.price, START_PRICE_USD * 4 // 5),
                partial(stage.usdc.tx, "mint", settlement, 8_000 * USD),
            )
        )
        if mounted:
            faults.append(
                Fault(
                    "disk",
                    "The disk is full",
                    "The disk has free space again",
                    disk.fill,
                    disk.empty,
                )
            )
        return await play(faults, receiver)


def _chain_faults(first: Anvil, other: Anvil, urgent: str) -> list[Fault]:
    """Return the faults of chains and of gas balances.

    Each uses its own chain, because an alert that recurs within minutes takes longer to clear.
    """
    suspension = frozen(first)

    async def freeze() -> None:
        suspension.__enter__()

    async def thaw() -> None:
        suspension.__exit__(None, None, None)

    async def halt() -> None:
        other.is_paused = True

    async def resume() -> None:
        other.is_paused = False

    def holds(wei: int) -> Act:
        return partial(first.rpc.call, "anvil_setBalance", [urgent, hex(wei)])

    silent = "A chain cannot be read", "The chain is read again"
    return [
        Fault("endpoint", *silent, freeze, thaw),
        Fault("chain", *silent, halt, resume),
        Fault("gas", "Your keeper lacks gas", "There is gas again", holds(0), holds(100 * ETHER)),
    ]


# one keeper of four


async def member(folder: Path, receiver: Receiver) -> bool:
    """Measure a member of a committee."""
    async with run_cluster(folder, CACHE, keepers=4, chains=2, announce=lambda _: None) as cluster:
        first, feeds = cluster.keepers[0], Feeds(cluster, first_prices(cluster))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(feeds.run)
            await cluster.wait("a sealed view", all_sealed, TIMEOUT_S)
            await first.stop()
            with (first.home / "keeper.toml").open("a") as file:
                file.write(_notify(receiver))
            await first.start()
            await _ready(first)
            await trio.sleep(AFTER_S)
            done = await play(_network_faults(cluster, feeds), receiver)
            nursery.cancel_scope.cancel()
    return done


def _network_faults(cluster: Cluster, feeds: Feeds) -> list[Fault]:
    """Return the faults of prices and of the other keepers."""
    others = cluster.keepers[2:]

    async def leave() -> None:
        for keeper in others:
            keeper.kill()
            assert keeper.process is not None
            await keeper.process.wait()

    async def come_back() -> None:
        for keeper in others:
            await keeper.start()
        with trio.fail_after(TIMEOUT_S):  # one more makes a quorum
            while not any([await keeper.ready() for keeper in others]):  # noqa: ASYNC110
                await trio.sleep(0.1)

    return [
        Fault(
            "breaker",
            "A breaker has tripped",
            "The breaker has been reset",
            partial(_move_price_and_wait, cluster, feeds, -200_000, True),
            partial(_move_price_and_wait, cluster, feeds, 250_000, False),
        ),
        Fault(
            "quorum", "Consensus has no quorum", "Consensus has a quorum again", leave, come_back
        ),
    ]


async def _move_price_and_wait(
    cluster: Cluster, feeds: Feeds, change_ppm: int, tripped: bool
) -> None:
    """Move the price, and wait until the keepers agree that the breaker has tripped or reset."""
    await feeds.move(MARKET, change_ppm)
    with trio.fail_after(TIMEOUT_S):
        while await _tripped(cluster.keepers[0]) is not tripped:  # noqa: ASYNC110
            await trio.sleep(0.1)


async def _tripped(keeper: KeeperProcess) -> bool:
    page: Any = await get_json("127.0.0.1", keeper.http_port, "/overview")
    return bool(page["risk"]["breakers"])


async def main() -> int:
    """Print the figures; return 1 if a goal is missed."""
    receiver, goals_met = Receiver(), []
    for measure in (standalone, member):
        with tempfile.TemporaryDirectory() as folder:
            goals_met.append(await measure(Path(folder), receiver))
    receiver.close()
    return int(not all(goals_met))


if __name__ == "__main__":
    sys.exit(trio.run(main))
