"""Write the command line that repeats a backtest."""

import json
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from policies.backtest.costs import GWEI
from policies.backtest.network_terms import bond_value
from policies.backtest.rival_policies import RivalPolicy
from policies.backtest.rivals import CROWD
from policies.backtest.trial import Settings
from policies.sandbox.process import PolicySpec


def name_of(policy: PolicySpec | RivalPolicy, changes: Mapping[str, Any] | None = None) -> str:
    """Return a policy and its settings as a command takes them."""
    name = policy.name.partition("@")[0]
    location, _, class_name = policy.target.rpartition(":")
    if location.endswith(".py"):
        file = Path(location)
        name = f"{file.relative_to(Path.cwd()) if file.is_relative_to(Path.cwd()) else file}"
        name += f":{class_name}"
    elif not location.startswith("policies.") or ":" in name:
        name = policy.target
    settings = {**policy.config, **(changes or {})}
    pairs = (
        f"{key}={value if isinstance(value, str) else json.dumps(value)}"
        for key, value in settings.items()
    )
    return f"{name}@{','.join(pairs)}" if settings else name


def options_of(settings: Settings, rivals_file: str = "") -> list[str]:
    """Return the options that `backtest` and `compare` need for the rivals, bonds and costs."""
    usual, words = Settings(), []
    if settings.rivals:
        words += ["--rivals", "crowd" if settings.rivals == CROWD else rivals_file or "FILE"]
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
    source: Sequence[str], policies: Sequence[PolicySpec], settings: Settings, rivals_file: str = ""
) -> str:
    """Return the command for some policies. `source` holds the options of prices and accounts."""
    words = ["keeper", "policy", "backtest", *source]
    for at, policy in enumerate(policies):
        words += ["--vs" if at else "--policy", name_of(policy)]
    words += options_of(settings, rivals_file)
    if not (settings.bond or settings.rivals or settings.rival_ppm):
        words += ["--rival-ppm", "0"]
    if settings.seed != Settings().seed:
        words += ["--seed", str(settings.seed)]
    return shlex.join(words)
