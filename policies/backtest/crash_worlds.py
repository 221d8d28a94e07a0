"""The worlds in which policies are compared: each draws its own crash, accounts and rivals.

A world depends only on its seed and the options. Each of its parts has its own random numbers, so
fixing the rivals changes neither the crash nor the accounts.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random

from msgspec.structs import replace

from keeper.common.formatting import count
from policies.api import USD, Kind
from policies.backtest.notebook import NETWORK_RIVALS
from policies.backtest.rival_policies import RivalPolicy
from policies.backtest.rivals import CROWD
from policies.backtest.trial import Settings
from policies.backtest.verdict import World
from policies.data import crashes
from policies.data.accounts import HoldingsFile
from policies.data.convert import merge_by_market, notes_of, write
from policies.data.crashes import CrashPrices
from policies.data.datasets import DAYS, series_of
from policies.data.series import ReadOptions, read
from policies.data.sources import is_record

ACCOUNTS = (200, 1_000)
"""The range of a world's accounts, from the default of a price file to that of a named day."""
STEP_MS = 10_000
RIVAL_BONDS_PERCENT = (50, 100, 100, 200)
"""Each rival's bond, relative to the policy's."""
MAX_MIXED_RIVALS = 4
_TARGETS = {
    "closer": "policies.closer:Closer",
    "liquidation": "policies.liquidation:Liquidation",
    "pacing": "policies.pacing:Pacing",
}


def _rival(policy: str, **config: int) -> RivalPolicy:
    """Return a built-in rival under the name that `--against` takes."""
    settings = ",".join(f"{name}={value}" for name, value in config.items())
    return RivalPolicy(f"{policy}@{settings}" if settings else policy, _TARGETS[policy], config)


ARENA_RIVALS = tuple(
    _rival(policy, bid_share_ppm=share_ppm, min_profit=min_profit, target_ppm=1_250_000)
    for policy, share_ppm, min_profit in (
        ("closer", 880_000, USD // 10),
        ("closer", 970_000, 5 * USD),
        ("liquidation", 930_000, 2 * USD),
        ("closer", 500_000, USD // 10),
    )
)
"""The keepers of the devnet's arena. Backtests cannot import it, so a test compares the two."""


def _rival_policies(rng: Random) -> tuple[tuple[RivalPolicy, ...], str]:
    """Return the rivals of a new network, those of the arena, or a mix, with a description."""
    match rng.randrange(3):
        case 0:
            return NETWORK_RIVALS, "2 keepers with closer"
        case 1:
            return ARENA_RIVALS, "the arena's 4 keepers"
        case _:
            percents = [rng.randint(50, 99) for _ in range(rng.randint(1, MAX_MIXED_RIVALS))]
            rivals = [_rival("closer", bid_share_ppm=percent * 10_000) for percent in percents]
            about = f"closer bidding {', '.join(map(str, percents))} %"
            if rng.random() < 0.5:
                return (*rivals, _rival("pacing")), f"pacing and {about}"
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
        elif path.is_dir() or (path.exists() and is_record(path)):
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


@dataclass(frozen=True, slots=True)
class CrashWorlds:
    """The user's fixed choices. Each world draws the rest."""

    settings: Settings
    given: Sequence[CrashPrices] = ()
    """The crashes to choose from; none: each world invents one."""
    accounts: int | HoldingsFile = 0

    def write(self, seed: int, record: Path) -> tuple[World, Settings]:
        """Write a world's prices and accounts, and return it with its simulator's settings.

        Raises:
            OSError: the record cannot be written.
            ValueError: none of the user's accounts can be opened at these prices.
        """
        rng = Random(f"crash {seed}")
        crash = rng.choice(self.given) if self.given else crashes.invented(rng)
        accounts = self.accounts or Random(f"accounts {seed}").randint(*ACCOUNTS)
        write([crash.series], record, accounts, seed, STEP_MS, crash.about, path_seed=seed)
        number = accounts if isinstance(accounts, int) else len(accounts)
        settings, rivals = self._with_rivals(seed)
        about = "; ".join((crash.about, count(number, "account"), *rivals))
        return World(seed, about), settings

    def remark(self) -> str:
        """Return what varies between the worlds, and what does not."""
        drawn, fixed = ["the path inside each candle"], []
        if not self.given:
            drawn.insert(0, f"an invented crash, shaped after {len(crashes.REAL_SHAPES)} real ones")
        elif len(self.given) == 1:
            fixed.append(f"this crash ({self.given[0].about})")
        else:
            drawn.insert(0, f"one of the {len(self.given)} crashes in your prices")
            fixed.append("these crashes")
        (fixed if isinstance(self.accounts, HoldingsFile) else drawn).append("the accounts")
        if self._draws_rivals:
            drawn.append("the rivals, among them the arena's")
        elif self.settings.kind in (Kind.LIQUIDATION, Kind.PROTECTION):
            fixed.append("the rivals")
        if self._draws_bond:
            drawn.append("the rivals' bond, from half to twice yours")
        text = f"Each world draws: {'; '.join(drawn)}."
        held = " and ".join(name.replace("the ", "these ") for name in fixed)
        return f"{text} The intervals hold only for {held}." if fixed else text

    @property
    def _draws_rivals(self) -> bool:
        settings = self.settings
        return settings.kind is Kind.LIQUIDATION and not (settings.against or settings.rivals)

    @property
    def _draws_bond(self) -> bool:
        return bool(self.settings.bond and not self.settings.rival_bond)

    def _with_rivals(self, seed: int) -> tuple[Settings, list[str]]:
        settings, about = replace(self.settings, seed=seed, rival_ppm=0), []
        if self._draws_rivals:
            against, names = _rival_policies(Random(f"rivals {seed}"))
            settings = replace(settings, against=against)
            about.append(f"against {names}")
        elif settings.kind is not Kind.LIQUIDATION:
            settings = replace(settings, rivals=settings.rivals or CROWD)
        if self._draws_bond:
            percent = Random(f"bond {seed}").choice(RIVAL_BONDS_PERCENT)
            settings = replace(settings, rival_bond=settings.bond * percent // 100)
            about.append(f"rivals' bonds {percent} % of yours")
        return settings, about
