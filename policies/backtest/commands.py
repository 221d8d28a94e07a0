"""Write the command line that repeats a backtest."""

import json
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from policies.backtest.costs import GWEI
from policies.backtest.network_terms import bond_value
from policies.backtest.rival_policies import RivalPolicy
from policies.backtest.rivals import CROWD, Rival
from policies.backtest.trial import Settings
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
    if settings.rivals:
        named = {CROWD: "crowd", (Rival("rival", usual.rival_ppm),): "one"}
        words += ["--rivals", named.get(settings.rivals, rivals)]
    for rival in settings.against:
        words += ["--against", name_of(rival)]
    numbers = (
        ("--bond", settings.bond / bond_value(1)),
        ("--rival-bond", settings.rival_bond / bond_value(1)),
        ("--gas-gwei", settings.gas_wei / GWEI),
        ("--crash-gas-gwei", settings.crash_gas_wei / GWEI),
    )
    for option, number in numbers:
        words += [option, f"{number:.12g}"] if number else []
    if settings.finality_s != usual.finality_s:
        words += ["--finality", f"{settings.finality_s}s"]
    return words + (["--chain", settings.chain] if settings.chain else [])


def backtest(
    source: Sequence[str],
    policies: Sequence[PolicySpec],
    settings: Settings,
    rivals: str = "RIVALS.json",
) -> str:
    """Return the command for some policies.

    `source` holds the options of the prices and accounts, and `rivals` names the rivals' file.
    """
    words = ["keeper", "policy", "backtest", *source]
    for at, policy in enumerate(policies):
        words += ["--vs" if at else "--policy", name_of(policy)]
    words += _options_of(settings, rivals)
    if not (settings.bond or settings.rivals or settings.rival_ppm):
        words += ["--rival-ppm", "0"]
    if settings.seed != Settings().seed:
        words += ["--seed", str(settings.seed)]
    return shlex.join(words)
