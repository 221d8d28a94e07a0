"""The package that `keeper policy new` writes. It works, has a test, and passes the checks.

NAME/pyproject.toml          entry point in `keeper.policies`
NAME/NAME.py                 a policy of the requested kind
NAME/config.json             its configuration
NAME/test_NAME.py            a test that runs it and checks it
NAME/README.md               the next five commands
"""

import importlib.util
import json
import keyword
from pathlib import Path

from policies.api import Kind

_PROJECT = """[build-system]
requires = ["setuptools>=77"]
build-backend = "setuptools.build_meta"

[project]
name = "{dist}"
version = "0.1.0"
description = "A {kind} policy for Flowkeeper."
requires-python = ">=3.11"
dependencies = ["flowkeeper"]

[project.entry-points."keeper.policies"]
{name} = "{name}:{title}"

[tool.setuptools]
py-modules = ["{name}"]
"""

_POLICY = '''"""{title}: a {kind} policy.

A policy is a pure function of the view: no clock but `view.now_ms`, no entropy but `view.seed`, no
memory but `state`. What it prints shows in `keeper policy check` and `backtest`.
"""

from collections.abc import Sequence
from typing import Annotated, ClassVar

import msgspec

from policies.api import {imports}
{more}

class {title}Config({base}, frozen=True, forbid_unknown_fields=True):
    """What an operator may set{also}."""

    {field}: Annotated[
        int,
        msgspec.Meta(
            {limits},
            description="{about}",
            extra_json_schema={{"updatable": True}},
        ),
    ] = {default}


class {title}{parent}:
    """{summary}"""

    manifest: ClassVar[Manifest] = Manifest(
        kind=Kind.{upper},
        config={title}Config,
        budget_ms=50,
    )

{body}
'''

_BIDDING = '''    def __init__(self, config: {title}Config) -> None:
        self.config = config
        self._inner = Liquidation(
            LiquidationConfig(close_most=True, bid_share_ppm=config.share_ppm)
        )

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return one decision per open task."""
        decisions, state = self._inner.decide(view, state)
        return [self._skip_small(one) for one in decisions], state

    def _skip_small(self, decision: Decision) -> Decision:
        """Skip liquidations with a small profit: gas may rise before they are sent."""
        if isinstance(decision, Act) and decision.profit < MIN_PROFIT:
            return Skip(decision.task, f"a profit of {{decision.profit}} is too little")
        return decision
'''

_WRAPPING = '''    def __init__(self, config: {title}Config) -> None:
        super().__init__(config)
        self._most = config.most_acts

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return what the built-in policy would do, the first few acts of it."""
        decisions, state = super().decide(view, state)
        kept: list[Decision] = []
        for decision in decisions:
            if isinstance(decision, Act) and len(kept) >= self._most:
                decision = Skip(decision.task, f"{{self._most}} acts on one view are enough")
            kept.append(decision)
        return kept, state
'''

_WATCHING = '''    def __init__(self, config: {title}Config) -> None:
        self.config = config

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return one decision per open task."""
        health = {{account.account: account.health_ppm for account in view.accounts}}
        return [
            Skip(task.task, f"health {{health.get(task.account, 0)}} ppm, not mine to act on")
            for task in sorted(view.tasks, key=lambda one: one.task)
        ], state
'''

_TEST = '''"""The policy decides, and is a policy: pure, quick, described."""

import json
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).parent


def test_the_checks_pass() -> None:
    """The same question the operator asks before a promotion."""
    target = f"{{HERE / '{name}.py'}}:{title}"
    command = [sys.executable, "-m", "keeper", "policy", "check", target]
    command += ["--config", str(HERE / "config.json"), "--json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert json.loads(done.stdout)["ok"]
'''

_README = """# {name}

A {kind} policy for Flowkeeper.

    keeper policy check {name}.py:{title}            is it pure, quick and described?
    keeper policy schema {name}.py:{title}           what an operator may set
    keeper policy backtest --scenario sample --policy {name}.py:{title} --vs {rival}
    pip install -e . && keeper policy list           now it has a name
    keeper policy promote {name} --home HOME         decide on live snapshots, send nothing

`decide` in `{name}.py` is the place to start.
"""


def files_of(name: str, kind: Kind) -> dict[str, str]:
    """Return path → text of a new package.

    Raises:
        ValueError: the name cannot be a module.
    """
    if not name.isidentifier() or keyword.iskeyword(name) or not name.islower():
        raise ValueError(f"{name!r} is not a lower-case Python name, such as half_close")
    title = "".join(part.capitalize() for part in name.split("_"))
    if title in _IMPORTED or importlib.util.find_spec(name) is not None:
        raise ValueError(f"{name!r} is a module or class already, which yours would hide")
    substitutions = {
        "name": name,
        "dist": name.replace("_", "-"),
        "kind": kind.value,
        "upper": kind.name,
        "title": title,
        "rival": kind.value if kind in _BUILT_IN else "liquidation",
    }
    substitutions |= _substitutions(kind)
    substitutions["body"] = substitutions["body"].format(**substitutions).rstrip()
    return {
        "pyproject.toml": _PROJECT.format(**substitutions),
        f"{name}.py": _POLICY.format(**substitutions),
        "config.json": json.dumps(
            {substitutions["field"]: int(substitutions["default"].replace("_", ""))}
        )
        + "\n",
        f"test_{name}.py": _TEST.format(**substitutions),
        "README.md": _README.format(**substitutions),
    }


_BUILT_IN = {
    Kind.ROUTING: "Routing",
    Kind.DELEVERAGE: "Deleverage",
    Kind.FILLING: "Filling",
    Kind.HEDGING: "Hedging",
}
_IMPORTED = {
    "Act", "Annotated", "Decision", "Kind", "Liquidation", "Manifest", "Sequence", "Skip",
    *_BUILT_IN.values(),
}  # fmt: skip


def _substitutions(kind: Kind) -> dict[str, str]:
    """Return the template of a kind, based on the built-in policy of that kind if there is one."""
    if kind is Kind.LIQUIDATION:
        return {
            "imports": "Act, Decision, Kind, Manifest, MarketView, Skip",
            "more": "from policies.liquidation import Liquidation, LiquidationConfig\n\n"
            "MIN_PROFIT = 2_000_000\n"
            '"""The µUSD that a liquidation must earn."""\n',
            "base": "msgspec.Struct",
            "also": "",
            "field": "share_ppm",
            "limits": "ge=0,\n            le=1_000_000",
            "about": "Share of the profit to bid.",
            "default": "950_000",
            "parent": "",
            "summary": "Bids on profitable liquidations, and skips those with a small profit.",
            "body": _BIDDING,
        }
    if kind in _BUILT_IN:
        class_name = _BUILT_IN[kind]
        return {
            "imports": "Act, Decision, Kind, Manifest, MarketView, Skip",
            "more": f"from policies.{kind.value} import {class_name}, {class_name}Config\n",
            "base": f"{class_name}Config",
            "also": ": those of the built-in policy, and one more",
            "field": "most_acts",
            "limits": "ge=0",
            "about": "Maximum number of actions per view.",
            "default": "10",
            "parent": f"({class_name})",
            "summary": f"Does what `{kind.value}` does, a few acts at a time.",
            "body": _WRAPPING,
        }
    return {
        "imports": "Decision, Kind, Manifest, MarketView, Skip",
        "more": "",
        "base": "msgspec.Struct",
        "also": "",
        "field": "share_ppm",
        "limits": "ge=0,\n            le=1_000_000",
        "about": "Share of the funds to use.",
        "default": "500_000",
        "parent": "",
        "summary": "Skips every task. Use it as a starting point.",
        "body": _WATCHING,
    }


def write(folder: Path, name: str, kind: Kind) -> list[Path]:
    """Write a new package into `folder/name` and return its files.

    Raises:
        ValueError: the name cannot be a module.
        FileExistsError: the folder is there already.
    """
    files = files_of(name, kind)
    root = folder / name
    root.mkdir(parents=True)
    paths = []
    for file, text in files.items():
        path = root / file
        path.write_text(text, encoding="utf-8")
        paths.append(path)
    return paths
