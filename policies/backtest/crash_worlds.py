"""The worlds in which policies are compared: each draws its own crash and accounts.

A world depends only on its seed and the options. Each of its parts has its own random numbers, so
fixing the rivals changes neither the crash nor the accounts.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from random import Random
from typing import Any

from msgspec.structs import replace

from keeper.common.formatting import count
from policies.api import USD, Kind
from policies.backtest import assumptions, notebook, report
from policies.backtest.parallel import Run
from policies.backtest.rival_policies import RivalPolicy, built_in_rival
from policies.backtest.score import Score
from policies.backtest.trial import Settings
from policies.backtest.verdict import Outcomes, World
from policies.backtest.world import MIXED, STANDALONE_RIVALS, WorldOptions
from policies.data import crashes
from policies.data.accounts import HoldingsFile
from policies.data.convert import merge_by_market, notes_of, write
from policies.data.crashes import CrashPrices
from policies.data.datasets import DAYS, series_of
from policies.data.series import ReadOptions, read
from policies.data.sources import accounts_or_count, notes_in
from policies.records.format import is_record
from policies.sandbox.process import PolicyFault, PolicySpec

ACCOUNTS = (200, 1_000)
"""The range of a world's accounts, from the default of a price file to that of a named day."""
STEP_MS = 10_000
RIVAL_BONDS_PERCENT = (50, 100, 100, 200)
"""Each mixed rival's bond, relative to the policy's."""
MAX_MIXED_RIVALS = 4
ARENA_RIVALS = tuple(
    built_in_rival(policy, bid_share_ppm=share_ppm, min_profit=min_profit, target_ppm=1_250_000)
    for policy, share_ppm, min_profit in (
        ("closer", 880_000, USD // 10),
        ("closer", 970_000, 5 * USD),
        ("liquidation", 930_000, 2 * USD),
        ("closer", 500_000, USD // 10),
    )
)
"""The keepers of the devnet's arena. Backtests cannot import it, so a test compares the two."""


def _rival_policies(rng: Random) -> tuple[tuple[RivalPolicy, ...], str]:
    """Return two keepers with `closer`, those of the arena, or a mix, with a description."""
    match rng.randrange(3):
        case 0:
            return STANDALONE_RIVALS, "2 keepers with closer"
        case 1:
            return ARENA_RIVALS, "the arena's 4 keepers"
        case _:
            percents = [rng.randint(50, 99) for _ in range(rng.randint(1, MAX_MIXED_RIVALS))]
            rivals = [
                built_in_rival("closer", bid_share_ppm=percent * 10_000) for percent in percents
            ]
            about = f"closer bidding {', '.join(map(str, percents))} %"
            if rng.random() < 0.5:
                return (*rivals, built_in_rival("pacing")), f"pacing and {about}"
            return tuple(rivals), about


def read_crashes(
    prices: Sequence[Path | str], how: ReadOptions, data: Path | str
) -> tuple[list[CrashPrices], list[str]]:
    """Return the crashes in price files and named days, and the notes on their prices.

    Raises:
        OSError: a file cannot be read.
        ValueError: it holds no prices, or candles that are too long.
    """
    found, notes = [], []
    for source in prices:
        path = Path(source)
        if str(source) in DAYS and (isinstance(source, str) or not path.exists()):
            series = [series_of(str(source), data)]
        elif path.exists() and is_record(path):
            raise ValueError(f"{source} is no price file; each world draws its path from candles")
        elif path.exists():
            series = merge_by_market(read(path, how))
        else:
            names = ", ".join(DAYS)
            raise ValueError(f"there is no file {source}, and no scenario of that name ({names})")
        try:
            found += [crash for market in series for crash in crashes.crashes_in(market)]
        except ValueError as error:
            raise ValueError(f"{source}: {error}") from error
        notes += [f"{path.name}: {note}" for note in notes_of(series)]
    return found, notes


class CrashWorlds:
    """Crashes whose records are in a folder. Each world draws what the options leave open.

    Args:
        options: what all worlds share.
        kind: the kind of policy.
        seeds: one for each world.
        prices: price files or named days with the crashes to choose from; none: invent them.
        folder: receives the records.

    Raises:
        OSError: a file cannot be read or written.
        ValueError: an option is invalid, or none of the user's accounts can be opened.
    """

    measure = "net profit with rewards"

    def __init__(
        self,
        options: WorldOptions,
        kind: Kind,
        seeds: range,
        prices: Sequence[Path | str],
        folder: Path,
    ) -> None:
        if options.settings.signals and not prices:
            raise ValueError("invented crashes have no real dates, so --signals needs --prices")
        self._options = options
        self._given, notes = read_crashes(prices, options.how, options.data)
        self._accounts = accounts_or_count(options.accounts, options.how)
        folder.mkdir(parents=True, exist_ok=True)
        self._records = {seed: folder / f"world-{seed}.fkrec" for seed in seeds}
        first, abouts = self._records[seeds[0]], [self._write(seeds[0])]
        shared = options.settings_for(kind, first)
        remarks = [self._remark(), *assumptions.common_to_worlds(first, shared), *notes]
        remarks += (new for new in notes_in(first) if not any(new in note for note in notes))
        self.remarks = tuple(remarks)
        abouts += map(self._write, seeds[1:])
        self._settings, worlds = {}, []
        for seed, about in zip(seeds, abouts, strict=True):
            self._settings[seed], rivals = self._with_rivals(replace(shared, seed=seed))
            worlds.append(World(seed, "; ".join((about, *rivals))))
        self.worlds = tuple(worlds)
        drawn_rivals = "against rivals that each world draws" if options.rivals == MIXED else ""
        self.headline = (
            f"{count(len(seeds), 'crash', 'crashes')}"
            f" {'from your prices' if self._given else 'with invented prices'}"
            f" and {report.path_text(options.random_path)};"
            f" {report.world_text(shared, drawn_rivals)}."
        )

    def runs_of(self, spec: PolicySpec, description: Mapping[str, Any]) -> list[Run]:
        """Return a policy's backtest in each world."""
        return [
            Run(notebook.with_accounts(spec, description, file), self._settings[seed], str(file))
            for seed, file in self._records.items()
        ]

    def outcomes(self, name: str, results: Sequence[Score | PolicyFault]) -> Outcomes:
        """Return a policy's net profit with rewards in each world, or its fault there."""
        by_world = (one.total if isinstance(one, Score) else str(one) for one in results)
        return Outcomes(name, tuple(by_world))

    def _write(self, seed: int) -> str:
        """Write a world's prices and accounts, and return their description."""
        rng = Random(f"crash {seed}")
        crash = rng.choice(self._given) if self._given else crashes.invented(rng)
        accounts = self._accounts or Random(f"accounts {seed}").randint(*ACCOUNTS)
        path_seed = seed if self._options.random_path else None
        write([crash.series], self._records[seed], accounts, seed, STEP_MS, crash.about, path_seed)
        number = accounts if isinstance(accounts, int) else len(accounts)
        return f"{crash.about}; {count(number, 'account')}"

    def _remark(self) -> str:
        """Return what varies between the worlds, and what does not."""
        drawn, fixed = [], []
        if not self._given:
            drawn.append(f"an invented crash, shaped after {len(crashes.REAL_SHAPES)} real ones")
        elif len(self._given) == 1:
            fixed.append(f"this crash ({self._given[0].about})")
        else:
            drawn.append(f"one of the {len(self._given)} crashes in your prices")
            fixed.append("these crashes")
        if self._options.random_path:
            drawn.append("the path inside each candle")
        if isinstance(self._accounts, HoldingsFile):
            fixed.append("these accounts")
        else:
            drawn.append("the accounts")
        if self._options.rivals == MIXED:
            drawn.append("the rivals, among them the arena's")
        else:
            fixed.append("these rivals")
        text = f"Each world draws: {'; '.join(drawn) or 'only the ties'}."
        return f"{text} The intervals hold only for {' and '.join(fixed)}." if fixed else text

    def _with_rivals(self, settings: Settings) -> tuple[Settings, list[str]]:
        if self._options.rivals != MIXED:
            return settings, []
        against, names = _rival_policies(Random(f"rivals {settings.seed}"))
        settings, about = replace(settings, against=against), [f"against {names}"]
        if settings.bond and not settings.rival_bond:
            percent = Random(f"bond {settings.seed}").choice(RIVAL_BONDS_PERCENT)
            settings = replace(settings, rival_bond=settings.bond * percent // 100)
            about.append(f"rivals' bonds {percent} % of yours")
        return settings, about
