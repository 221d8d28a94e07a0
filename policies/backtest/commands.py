"""Write the command line that repeats a backtest."""

import json
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from policies.api import USD, Kind
from policies.backtest.assumptions import WITH_GAS
from policies.backtest.costs import GWEI
from policies.backtest.network_terms import bond_value
from policies.backtest.rival_policies import RivalPolicy
from policies.backtest.rivals import CROWD
from policies.backtest.trial import Settings
from policies.backtest.world import NO_CHAIN
from policies.sandbox.discovery import value_of
from policies.sandbox.process import PolicySpec


def name_of(policy: PolicySpec | RivalPolicy) -> str:
    """Return a policy and its settings as a command takes them."""
    name = policy.name.partition("@")[0]
    location, _, class_name = policy.target.rpartition(":")
    if location.endswith(".py"):
        file = Path(location)
        name = f"{file.relative_to(Path.cwd()) if file.is_relative_to(Path.cwd()) else file}"
        name += f":{class_name}"
    elif not location.startswith("policies.") or ":" in name:
        name = policy.target
    pairs = [f"{key}={_written(value)}" for key, value in policy.config.items()]
    if any("," in pair or "@" in pair for pair in pairs):  # only a file can hold such a value
        return f"{name}@SETTINGS.toml"
    return f"{name}@{','.join(pairs)}" if pairs else name


def _written(value: Any) -> str:
    return value if isinstance(value, str) and value_of(value) == value else json.dumps(value)


def _options_of(settings: Settings, rivals: str) -> list[str]:
    """Return the options for the rivals, the bonds and the costs."""
    usual, words = Settings(), []
    if settings.rivals == CROWD:
        words += ["--rivals", "crowd"]
    elif settings.rivals and rivals not in ("", "one"):
        words += ["--rivals", rivals]
    elif settings.rivals or not settings.against:
        words += ["--rival-ppm", str(sum(rival.share_ppm for rival in settings.rivals))]
    for rival in settings.against:
        words += ["--against", name_of(rival)]
    if settings.kind is Kind.LIQUIDATION and not settings.bond:
        words.append("--unlimited-bond")
    numbers = (
        ("--bond", settings.bond / bond_value(1)),
        ("--rival-bond", settings.rival_bond / bond_value(1)),
        ("--gas-gwei", settings.gas_wei / GWEI),
        ("--crash-gas-gwei", settings.crash_gas_wei / GWEI),
        ("--funds", settings.funds / USD),
        ("--delay", settings.delay if settings.delay != usual.delay else 0),
        ("--no-show-ppm", settings.no_show_ppm),
    )
    for option, number in numbers:
        words += [option, f"{number:.12g}"] if number else []
    if settings.signals:
        words += ["--signals", settings.signals.file]
    if settings.finality_s != usual.finality_s:
        words += ["--finality", f"{settings.finality_s}s"]
    return words + (["--chain", settings.chain or NO_CHAIN] if settings.kind in WITH_GAS else [])


def backtest(
    source: Sequence[str],
    policies: Sequence[PolicySpec],
    settings: Settings,
    rivals: str,
) -> str:
    """Return the command for some policies.

    `source` holds the options of the prices and accounts, and `rivals` names the rivals' file.
    """
    words = ["keeper", "policy", "backtest", *source]
    for at, policy in enumerate(policies):
        words += ["--vs" if at else "--policy", name_of(policy)]
    words += _options_of(settings, rivals)
    if settings.seed != Settings().seed:
        words += ["--seed", str(settings.seed)]
    return shlex.join(words)
