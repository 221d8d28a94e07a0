"""Refuse the options of `keeper devnet up` that a scenario would ignore or cannot play."""

from collections.abc import Mapping
from difflib import get_close_matches
from pathlib import Path
from shutil import which

from keeper.cli.devnet.scenarios import SCENARIOS, DevnetScenario
from keeper.common.errors import ConfigError


def scenario_named(name: str) -> DevnetScenario:
    """Return a scenario, or raise a `ConfigError` that names a similar one."""
    if name not in SCENARIOS:
        similar = get_close_matches(name.lower(), SCENARIOS, 1)
        raise ConfigError(
            f"there is no scenario {name!r}",
            where="--scenario",
            remedy=(f"did you mean {similar[0]}? " if similar else "")
            + f"`keeper devnet up --help` describes {', '.join(SCENARIOS)}",
        )
    return SCENARIOS[name]


def require_support(name: str, options: Mapping[str, object], *, keep: bool) -> None:
    """Raise a `ConfigError` for the first option that has a value, and that a scenario lacks."""

    def supports(scenario: DevnetScenario, option: str) -> bool:
        return option in scenario.takes or (keep and option in scenario.takes_if_kept)

    for option, value in options.items():
        if value and not supports(SCENARIOS[name], option):
            others = ", ".join(other for other, it in SCENARIOS.items() if supports(it, option))
            remedy = f"leave it out, or choose another --scenario: {others}"
            raise ConfigError(
                f"the scenario {name} does not support {option}",
                remedy=SCENARIOS[name].advice.get(option, remedy),
            )


def require_inputs(name: str, traders: int, prices: Path | None) -> None:
    """Raise a `ConfigError` if a scenario needs another number of traders, or a day's prices."""
    scenario = SCENARIOS[name]
    if traders not in scenario.traders:
        fewest, most = scenario.traders[0], scenario.traders[-1]
        raise ConfigError(f"the scenario {name} needs {fewest} to {most}", where="--traders")
    if scenario.needs_prices and prices is None:
        raise ConfigError(
            f"the scenario {name} replays a real day", remedy="add --prices FILE, with a crash"
        )


def require_files(report: Path | None, directory: Path | None, old_keeper: Path | None) -> None:
    """Raise a `ConfigError` unless the report's folder and the old program exist."""
    if report is not None and not report.parent.is_dir():
        devnet_dir = (directory or Path()).resolve()  # created before the report is written
        if not devnet_dir.is_relative_to(report.parent.resolve()):
            raise ConfigError(
                "there is no such folder", where=str(report.parent), remedy="create it first"
            )
    if old_keeper and not which(old_keeper.absolute()):
        remedy = "name .venv/bin/keeper in a checkout of that release"
        raise ConfigError(f"{old_keeper} is not a program", where="--old-keeper", remedy=remedy)
