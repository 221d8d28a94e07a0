"""Keeper processes on local chains, with thousands of traders.

    DEVNET=fall scripts/bench scale --part devnet      both parts without the variable

fall    2,000 traders and a fall of 12 %, until it is settled; then the same with release 0.3.0
crowd   20,000 traders and two minutes to finality. During the fall, one member is killed, and a new
        keeper fetches the state. Finality is skipped in the set-up, and after the claims are final.
"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import trio

from keeper.cli.devnet.lifetime import CACHE
from keeper.devnet import launch
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import Cluster, KeeperProcess
from keeper.devnet.progress import status_line
from keeper.devnet.results import logged_failures, read_store
from keeper.devnet.scenarios import liquidation
from keeper.devnet.sizing import MAX_TRADERS, SPARE_ACCOUNTS
from scripts.benches._baseline import ROOT, checkout
from scripts.benches._figure import at_least, at_most, figure
from scripts.benches._resource_usage import cpu_s, peak_mb, progress, resident_mb

FINALITY_S = 120
FALL = Path(__file__).with_name("_devnet_fall.py")


def _settled_s(code: Path) -> float:
    """Return the time of a fall with the code of a checkout, which the keepers run too."""
    command = [sys.executable, "-P", str(FALL), "2000"]
    env = os.environ | {"PYTHONPATH": str(code)}
    return float(subprocess.check_output(command, cwd=code, env=env))


def fall() -> None:
    """Compare a fall with 2,000 traders with the baseline's."""
    now = _settled_s(ROOT)
    figure("scale.devnet.fall.settled", now, "s")
    before = _settled_s(checkout())
    figure("scale.devnet.fall.settled.baseline", before, "s")
    at_least("scale.devnet.fall.speedup", before / now, "x", 2)


class _CrowdRun:
    """The run with 20,000 traders. `marks` has the time of each event since the start."""

    def __init__(self) -> None:
        self._began, self._fell = time.monotonic(), trio.Event()
        self.marks: dict[str, float] = {}
        self.peak_mb: dict[str, float] = {}

    def announce(self, text: str) -> None:
        progress(f"{time.monotonic() - self._began:6.0f} s  {text}")
        if "moves by" in text:
            self._mark("fall")
            self._fell.set()
        elif "computing the report" in text:
            self._mark("withdrawn")

    def _mark(self, event: str) -> None:
        self.marks[event] = time.monotonic() - self._began

    async def _watch(self, cluster: Cluster, newcomer: KeeperProcess) -> None:
        """Record the peak memory of each kind of process, and show the progress."""
        while True:
            await trio.sleep(10)
            kinds: dict[str, list[trio.Process | None]] = {
                "member": [keeper.process for keeper in cluster.keepers],
                "newcomer": [newcomer.process],
                "chain": [anvil.process for anvil in cluster.chains.values()],
            }
            used = []
            for kind, processes in kinds.items():
                for process in (it for it in processes if it and it.poll() is None):
                    self.peak_mb[kind] = max(self.peak_mb.get(kind, 0), peak_mb(process.pid))
                    used.append(f"{cpu_s(process.pid):.0f} s/{resident_mb(process.pid):.0f} MB")
            if "final_view" in (status := await cluster.keepers[0].status() or {}):
                self.announce(f"{status_line(status, len(cluster.keepers))} | {', '.join(used)}")

    async def _join(self, cluster: Cluster, newcomer: KeeperProcess) -> None:
        """Start a keeper without a state at the fall, and wait until it has a newer view."""
        await self._fell.wait()
        statuses = await cluster.wait("a status", lambda _: True, 60, cluster.keepers[:1])
        fall_view = statuses[0]["final_view"]
        await newcomer.start()
        await cluster.wait(
            "the new keeper's state",
            lambda seen: seen[newcomer.index].get("final_view", 0) > fall_view,
            900,
            [newcomer],
        )
        self._mark("fetched")
        self.announce("the new keeper follows")

    async def _shorten_the_end(self, cluster: Cluster) -> None:
        """Skip finality once the claims are final. Payouts and withdrawals need five more waits."""
        await self._fell.wait()
        first = cluster.keepers[:1]
        await cluster.wait("an award", lambda seen: seen[0].get("awards", 0) > 0, 900, first)
        for event, keys in (("liquidated", ("unhealthy", "awards")), ("claimed", ("unsettled",))):

            def is_done(seen: liquidation.KeeperStatuses, keys: tuple[str, ...] = keys) -> bool:
                return not any(seen[0].get(key, 1) for key in keys)

            await cluster.wait(f"all accounts {event}", is_done, 1_800, first)
            self._mark(event)
            self.announce(f"all accounts are {event} in a final view")
        while "withdrawn" not in self.marks:
            await cluster.skip_finality()
            await trio.sleep(5)

    async def play(self, folder: Path, traders: int) -> list[str]:
        """Run the devnet, print its figures, and return the assertions that do not hold."""
        async with launch.run_cluster(
            folder, CACHE, keepers=4, chains=2, announce=self.announce,
            accounts=traders + SPARE_ACCOUNTS, finality_s=FINALITY_S,
        ) as cluster:  # fmt: skip
            newcomer = KeeperProcess(4, folder / "keeper-4", free_port(), free_port())
            newcomer.guard = cluster.guard
            launch.make_home(cluster, newcomer, (launch.bootstrap_multiaddr(cluster.keepers[0]),))
            options = liquidation.Options(traders=traders, final_s=FINALITY_S)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch, cluster, newcomer)
                nursery.start_soon(self._join, cluster, newcomer)
                nursery.start_soon(self._shorten_the_end, cluster)
                report = await liquidation.run(cluster, options, self.announce)
                nursery.cancel_scope.cancel()
            self._mark("end")
            await newcomer.stop()
            fetched = (await read_store(newcomer)).views
            roots = {it.header.view: it.root for it in (await read_store(cluster.keepers[0])).views}
        failed = [*report["failed"], *logged_failures(folder)]
        if not fetched or any(roots.get(it.header.view) != it.root for it in fetched):
            failed.append("the new keeper has the members' views")
        figure("scale.devnet.crowd.accounts", report["liquidated"], "accounts")
        for name in ("award", "claim"):
            figure(f"scale.devnet.crowd.{name}.p99", report[f"shock_to_{name}_s"]["p99"], "s")
        figure("scale.devnet.crowd.transfer.gas", report["gas"]["claim"], "gas")
        return failed


def crowd() -> None:
    """Play the run with 20,000 traders. CROWD_TRADERS and CROWD_DIR change its size and folder."""
    crowd_run, traders = _CrowdRun(), int(os.environ.get("CROWD_TRADERS", MAX_TRADERS))
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(os.environ.get("CROWD_DIR", temporary))
        failed = trio.run(crowd_run.play, folder, traders)
    fell = crowd_run.marks.pop("fall")
    figure("scale.devnet.crowd.set_up", fell, "s")
    for event, at in crowd_run.marks.items():
        figure(f"scale.devnet.crowd.{event}", at - fell, "s after the fall")
    for kind, peak in crowd_run.peak_mb.items():
        figure(f"scale.devnet.crowd.memory.{kind}", peak, "MB")
    for assertion in failed:
        progress(f"failed: {assertion}")
    at_most("scale.devnet.crowd.failed_assertions", len(failed), "", 0)


def run() -> None:
    """Run the parts that DEVNET names."""
    for part in os.environ.get("DEVNET", "fall,crowd").split(","):
        {"fall": fall, "crowd": crowd}[part]()
