"""One run of `keeper devnet up`: its options, its folder, and the steps that scenarios share."""

import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import trio
from rich.markup import escape

from keeper.cli.common.output import console, print_json, print_rows
from keeper.cli.devnet import running
from keeper.cli.devnet.lifetime import (
    CACHE,
    EXIT_INTERRUPTED,
    run_devnet,
    stop_on_signal,
)
from keeper.common.errors import LocalError, first_error
from keeper.devnet import saved
from keeper.devnet.cluster import Cluster
from keeper.devnet.flaky_rpc.profile import Profile
from keeper.devnet.launch import Announce, run_cluster
from keeper.devnet.nodes.clients import ChainClient
from keeper.devnet.nodes.geth import node_report
from keeper.devnet.progress import Progress
from keeper.devnet.protocols import lending
from keeper.devnet.results import logged_failures
from keeper.devnet.scenarios import liquidation
from keeper.devnet.scenarios.arena.game import Start
from keeper.devnet.scenarios.report_text import Lines, report_rows
from keeper.devnet.sizing import SPARE_ACCOUNTS

Figures = dict[str, Any]
"""A scenario's report."""
Story = Callable[[Cluster, liquidation.Options, Announce], Awaitable[Figures]]
"""Plays a scenario on a running network."""


@dataclass(frozen=True, slots=True)
class UpOptions:
    """The checked options of a new devnet. `fixed` has those that it keeps when it continues."""

    keepers: int
    chains: int
    market: liquidation.Options
    prices: Path | None
    profiles: Sequence[Profile]
    light_client: bool
    coins: bool
    coin_history: int
    aave: bool
    finality_s: int
    client: ChainClient
    bond_wei: int | None
    tick_ms: int
    duration_s: float
    old_keeper: Path | None
    keep: bool
    directory: Path | None
    fixed: Mapping[str, saved.Option]


@dataclass
class DevnetSession:
    """A devnet in its folder. `figures` and `exit_status` are its result."""

    folder: Path
    progress: Progress
    lines: Lines
    report_file: Path | None
    as_json: bool
    figures: Figures = field(default_factory=dict)
    exit_status: int = 0

    def play(self, work: Callable[[], Awaitable[Figures | None]]) -> None:
        """Run until the end or a signal. `work` returns its report, or passes it to `finish`."""

        async def main() -> None:
            async with trio.open_nursery() as nursery:
                stop = trio.CancelScope()
                nursery.start_soon(stop_on_signal, self.folder, stop)
                with stop:
                    if (figures := await work()) is not None:
                        self.finish(figures)
                nursery.cancel_scope.cancel()

        run_devnet(main)
        if self.figures:
            self.exit_status = 0 if self.figures.get("ok") else 1
        else:
            self.progress.announce("stopped")
            self.exit_status = EXIT_INTERRUPTED

    def finish(self, figures: Figures) -> None:
        """Put a scenario's result and all logged failures into `figures` and the report file."""
        self.progress.finished = True
        self.figures |= figures | node_report(self.folder)
        failures = logged_failures(self.folder)
        if self.figures.get("unexpected_rpc_errors"):
            failures.append("geth has answered with errors that no code expects")
        if failures:
            self.figures |= {"ok": False, "failed": [*self.figures.get("failed", ()), *failures]}
        if self.report_file is not None:
            self.report_file.write_text(json.dumps(self.figures, indent=2) + "\n")

    def network(self, options: UpOptions, *, may_continue: bool, **changes: Any) -> Start:
        """Return the start of a new network. `changes` replace arguments of `run_cluster`."""
        arguments: dict[str, Any] = {
            "keepers": options.keepers,
            "chains": options.chains,
            "announce": self.progress.announce,
            "accounts": options.market.traders + SPARE_ACCOUNTS,
            "providers": options.profiles,
            "tick_ms": options.tick_ms,
            "finality_s": options.finality_s,
            "light_client": options.light_client,
            "coins": options.coins,
            "coin_history": options.coin_history,
            "playground": options.keep,
            "bond_wei": options.bond_wei,
            "client": options.client,
            "loans": lending.TUTORIAL_LOANS if options.aave else {},
            **changes,
        }
        has_unsaved_parts = arguments["coins"] or options.light_client or options.profiles
        saves = may_continue and not has_unsaved_parts and options.client is ChainClient.ANVIL
        start = partial(run_cluster, self.folder, CACHE, saves=saves, **arguments)
        return partial(running.shown, start, self.progress, options.fixed if saves else None)

    def play_on_network(self, options: UpOptions, story: Story, **changes: Any) -> None:
        """Play a story on a new network. With --keep, that runs on even if a step fails."""
        may_continue = options.keep and options.directory is not None
        start = self.network(options, may_continue=may_continue, **changes)

        async def work() -> None:
            async with start() as cluster:
                playing = story(cluster, options.market, self.progress.announce)
                self.finish(await (_report_of(playing) if options.keep else playing))
                if options.keep:
                    self.show()
                    await running.run_playground(cluster, self.progress)

        self.play(work)

    async def finish_and_wait(self, figures: Figures) -> None:
        """Report the result of a standalone keeper, and leave its devnet running until Ctrl-C."""
        self.finish(figures)
        if not self.as_json:
            print_rows("Report", report_rows(self.lines, self.figures))
        failed = "; ".join(self.figures.get("failed", ()))
        outcome = "every assertion holds" if self.figures["ok"] else f"failed: {failed}"
        self.progress.announce(f"{outcome}; the devnet runs until Ctrl-C")
        await trio.sleep_forever()

    def show(self) -> None:
        """Print the report and its verdict, unless the output is JSON."""
        if self.as_json:
            return
        print_rows("Report", report_rows(self.lines, self.figures))
        verdict = "[green]every assertion holds[/]" if self.figures["ok"] else "[red]failed[/]: "
        console().print(verdict + escape("; ".join(self.figures.get("failed") or [])))

    def print_result(self, *, was_shown: bool) -> None:
        """Print the report of a devnet that has stopped."""
        if self.as_json:
            print_json({"report": self.figures})
        elif self.figures and not was_shown:
            self.show()


async def _report_of(playing: Awaitable[Figures]) -> Figures:
    """Return a story's report, or that of the step which failed."""
    try:
        figures = await playing
    except* LocalError as group:
        figures = {"ok": False, "failed": [str(first_error(group))]}
    return figures
