"""Generate the package of `keeper policy new`: a working policy that passes `keeper policy check`.

NAME/pyproject.toml          entry point in `keeper.policies`
NAME/setup.py                finds the modules to install
NAME/NAME.py                 a policy of the requested kind
NAME/config.json             its configuration
NAME/test_NAME.py            a test of a decision, and one that runs the check
NAME/README.md               the commands to check, backtest and deploy it
"""

import importlib.util
import json
import keyword
import re
from pathlib import Path

from policies.api import Kind

_PROJECT = """[build-system]
requires = ["setuptools>=77"]
build-backend = "setuptools.build_meta"

[project]
name = "{dist}"
version = "0.1.0"
description = "A {kind} policy for Flowkeeper."
requires-python = ">=3.14"
# List the libraries that the policy imports. Flowkeeper is already in the keeper's environment.
dependencies = []

[project.entry-points."keeper.policies"]
{name} = "{name}:{title}"
"""

_SETUP = '''"""Install every module and package in this folder, except the tests."""

from pathlib import Path

from setuptools import find_packages, setup

modules = {path.stem for path in Path().glob("*.py") if not path.stem.startswith("test_")}
setup(
    py_modules=sorted({"NAME"} | (modules - {"setup", "conftest"})),
    packages=find_packages(exclude=["tests", "tests.*"]),
)
'''

_POLICY = '''"""{title}: a {kind} policy.

The keeper calls `decide` with a view of the current prices, accounts and tasks. The policy returns
an `Act` to bid or execute, or a `Skip` to decline. Money is in µUSD, and rates are in ppm.

`decide` must be deterministic. Take the time from `view.now_ms` and randomness from `view.seed`,
and keep data between calls only in `state`. Its prints appear in backtests and the keeper's log.
"""

from collections.abc import Sequence
from typing import Annotated, ClassVar

import msgspec

from policies.api import {imports}
{more}

class {title}Config({base}, frozen=True, forbid_unknown_fields=True):
    """The settings that an operator can change{also}."""

    {field}: Annotated[
        int,
        msgspec.Meta(
            {limits},
            description="{about}",
            extra_json_schema={{"updatable": True}},  # a change needs no restart
        ),
    ] = {default}


class {title}{parent}:
    """{summary}"""

    manifest: ClassVar[Manifest] = Manifest(
        kind=Kind.{upper},
        config={title}Config,
        budget_ms=50,  # the timeout of `decide`
    )

{body}
'''

_SHORT = {
    Kind.LIQUIDATION: '''\
from policies.api import PPM, LiquidationPolicy, MarketView, TaskQuote, setting


class {title}(LiquidationPolicy):
    """Bids a share of a liquidation's expected profit."""

    share_ppm = setting(990_000, "Share of the profit to bid.", ge=0, le=PPM)

    def bid(self, quote: TaskQuote, view: MarketView) -> int:
        return quote.profit * self.share_ppm // PPM
''',
    Kind.FILLING: '''\
from policies.api import PPM, FillingPolicy, MarketView, OrderQuote, setting


class {title}(FillingPolicy):
    """Keeps a share of an order's value, and offers the rest of the profit as a rebate."""

    keep_ppm = setting(50, "Share of the value to keep as profit.", ge=0, le=PPM)

    def bid(self, quote: OrderQuote, view: MarketView) -> int | str:
        if quote.order.given != quote.order.asked:
            return "a swap could trade against a late price"
        return quote.profit - quote.value * self.keep_ppm // PPM
''',
    Kind.ROUTING: '''\
from policies.api import PPM, MarketView, RoutingPolicy, setting, symbol


class {title}(RoutingPolicy):
    """Keeps a share of an even split of the keeper's USDC on every chain."""

    share_ppm = setting(500_000, "Share of an even split to keep on each chain.", ge=0, le=PPM)
    max_security = 3  # also use bridges that a multisig secures, such as USDC's own

    def targets(self, view: MarketView) -> dict[tuple[int, bytes], int]:
        rows = [row for row in view.inventory if row.asset == symbol("USDC")]
        total = sum(row.available + row.in_flight for row in rows)
        each = total // max(len(rows), 1) * self.share_ppm // PPM
        return {{(row.chain, row.asset): each for row in rows}}
''',
}
"""The policies of the kinds that have a base class. Those that bid outbid the built-in one."""

_WRAPPING = '''    def __init__(self, config: {title}Config) -> None:
        super().__init__(config)
        self._max_acts = config.max_acts

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return the built-in policy's decisions, with at most `max_acts` of them an `Act`."""
        decisions, state = super().decide(view, state)
        kept: list[Decision] = []
        acts = 0
        for decision in decisions:
            acts += isinstance(decision, Act)
            if isinstance(decision, Act) and acts > self._max_acts:
                decision = Skip(decision.task, f"max_acts ({{self._max_acts}}) is reached")
            kept.append(decision)
        return kept, state
'''

_WATCHING = '''    def __init__(self, config: {title}Config) -> None:
        self.config = config

    def decide(self, view: MarketView, state: bytes) -> tuple[Sequence[Decision], bytes]:
        """Return one decision per open task."""
        health = {{account.account: account.health_ppm for account in view.accounts}}
        decisions: list[Decision] = []
        for task in sorted(view.tasks, key=lambda task: task.task):
            health_ppm = health.get(task.account, 0)
            level = "urgent" if health_ppm < self.config.urgent_ppm else "not urgent"
            reason = f"observing only; health {{health_ppm}} ppm is {{level}}"
            decisions.append(Skip(task.task, reason))
        return decisions, state
'''

_TEST = '''"""Tests of {title}. Run them with `python -m pytest` in this folder."""

import json
import subprocess
import sys
from pathlib import Path

{test_imports}
from {name} import {title}

HERE = Path(__file__).parent


{example}

def test_the_checks_pass() -> None:
    """`keeper policy promote` requires the same checks before the policy leaves shadow mode."""
    target = f"{{HERE / '{name}.py'}}:{title}"
    command = [sys.executable, "-m", "keeper", "policy", "check", target]
    command += ["--config", str(HERE / "config.json"), "--json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert json.loads(done.stdout)["ok"]
'''

_EXAMPLES = {
    Kind.LIQUIDATION: (
        "from policies.api import Act, Skip\n"
        "from policies.testing import decide, make_task, make_view",
        '''def test_it_bids_more_for_a_larger_task() -> None:
    """`policies.testing.load_views` reads views from a running keeper instead."""
    large, small = make_task("ETH-USD", 5, name="large"), make_task("ETH-USD", 0.01, name="small")
    view = make_view({{"ETH-USD": 2_000}}, tasks=[large, small])
    decisions = {{one.task: one for one in decide({title}, view, share_ppm=500_000)}}
    bid = decisions[large.task]
    assert isinstance(bid, Act)
    assert 0 < bid.price < bid.profit
    smaller = decisions[small.task]
    assert isinstance(smaller, Skip) or (isinstance(smaller, Act) and smaller.price < bid.price)
''',
    ),
    Kind.OBSERVER: (
        "from policies.testing import decide, make_task, make_view",
        '''def test_it_reports_an_urgent_task() -> None:
    """The account of a built task has a health factor of 0.8."""
    view = make_view({{"ETH-USD": 2_000}}, tasks=[make_task("ETH-USD", 5)])
    assert decide({title}, view)[0].why.endswith("is urgent")
    assert decide({title}, view, urgent_ppm=700_000)[0].why.endswith("is not urgent")
''',
    ),
    Kind.FILLING: (
        "from policies.api import Act\nfrom policies.testing import decide, make_order, make_view",
        '''def test_it_fills_a_profitable_order_unless_it_must_keep_too_much() -> None:
    """`policies.testing.load_views` reads views from a running keeper instead."""
    order = make_order("USDC", asked=1_000, given=1_050)
    view = make_view({{"USDC": 1}}, orders=[order], inventory={{(1, "USDC"): 5_000}})
    assert isinstance(decide({title}, view)[0], Act)
    assert not isinstance(decide({title}, view, keep_ppm=100_000)[0], Act)
''',
    ),
    Kind.ROUTING: (
        "from policies.api import Act, Kind\nfrom policies.testing import crash_views, decide",
        '''def test_it_refills_a_drained_chain() -> None:
    """`policies.testing.make_view` builds other views, and `load_views` reads a keeper's."""
    drained = crash_views(Kind.ROUTING)[-2]
    assert any(isinstance(one, Act) for one in decide({title}, drained))
    assert not decide({title}, drained, share_ppm=0)
''',
    ),
    Kind.PROTECTION: (
        "from policies.api import Act\nfrom policies.testing import decide, make_duty, make_view",
        '''def test_it_bids_for_the_better_paid_duty_if_its_funds_cover_only_one() -> None:
    """`policies.testing.load_views` reads views from a running keeper instead."""
    poor = make_duty("USDC", budget=10_000, premium=1, name="poor")
    good = make_duty("USDC", budget=10_000, premium=2, name="good")
    view = make_view({{"USDC": 1}}, duties=[poor, good], inventory={{(1, "USDC"): 15_000}})
    (bid,) = (one for one in decide({title}, view) if isinstance(one, Act))
    assert bid.task == good.order
    assert 0 < bid.price < good.premium
    assert not any(isinstance(one, Act) for one in decide({title}, view, max_acts=0))
''',
    ),
}
"""The imports and the example test of each kind."""
_LIMIT_EXAMPLE = (
    "from policies.api import Act, Kind\nfrom policies.testing import crash_views, decide",
    '''def test_it_acts_in_a_crash_unless_its_limit_is_reached() -> None:
    """`policies.testing.make_view` builds other views, and `load_views` reads a keeper's."""
    views = crash_views(Kind.{upper})
    settings = {test_settings}

    def acts(max_acts: int) -> bool:
        answers = (
            decide({title}, *views[:end], max_acts=max_acts, **settings) for end in range(1, 41, 3)
        )
        return any(isinstance(one, Act) for answer in answers for one in answer)

    assert acts(max_acts=1)
    assert not acts(max_acts=0)
''',
)

_README = """# {name}

A {kind} policy for Flowkeeper.

Put your logic into `{method}` in `{name}.py`. Money is in µUSD, and rates are in ppm.
`python -m pytest` runs its tests, in a virtual environment that has Flowkeeper and pytest. Run
these commands in this folder:

```sh
# Check that the policy is deterministic, answers in time and documents its settings.
keeper policy check {name}.py:{title}

# List its settings.
keeper policy schema {name}.py:{title}

# Compare it with a built-in policy on invented data.
keeper policy backtest {source}--policy {name}.py:{title} {rival}

# Install it, so that commands and keeper.toml accept the name `{name}`. This needs the keeper's
# virtual environment to be active. With pipx, run `pipx inject --editable flowkeeper .` instead.
# With uv, add `--with-editable .` to the `uv tool install` that installed the keeper.
python -m pip install -e . && keeper policy list

# Enable it on the keeper in DIRECTORY, in shadow mode: it decides on live data and sends nothing.
keeper policy promote {name} --home DIRECTORY
```
"""


def files_of(name: str, kind: Kind) -> dict[str, str]:
    """Return path → text of a new package.

    Raises:
        ValueError: the name cannot be a module.
    """
    if not name.isidentifier() or keyword.iskeyword(name) or not name.islower():
        raise ValueError(f"{name!r} is not a lower-case Python name, such as half_close")
    title = "".join(part.capitalize() for part in name.split("_"))
    if title in _IMPORTED or name == "setup" or importlib.util.find_spec(name) is not None:
        raise ValueError(f"{name!r} would shadow an existing module or class; choose another name")
    substitutions = {
        "name": name,
        "dist": name.replace("_", "-"),
        "kind": kind.value,
        "upper": kind.name,
        "title": title,
        "test_settings": '{"accounts": [one.account.hex() for one in views[-1].accounts]}'
        if kind is Kind.DELEVERAGE
        else "{}",
        "source": "" if kind in (Kind.ROUTING, Kind.FILLING) else "--scenario sample ",
        "rival": _RIVALS.get(kind, f"--vs {kind.value}"),
        "method": "decide",
    }
    substitutions |= _substitutions(kind)
    substitutions["test_imports"], example = _EXAMPLES.get(kind, _LIMIT_EXAMPLE)
    substitutions["example"] = example.format(**substitutions)
    substitutions["body"] = substitutions["body"].format(**substitutions).rstrip()
    return {
        "pyproject.toml": _PROJECT.format(**substitutions),
        f"{name}.py": _SHORT.get(kind, _POLICY).format(**substitutions),
        "config.json": json.dumps(
            {substitutions["field"]: int(substitutions["default"].replace("_", ""))}
        )
        + "\n",
        f"test_{name}.py": _TEST.format(**substitutions),
        "README.md": _README.format(**substitutions),
        "setup.py": _SETUP.replace("NAME", name),
    }


_RIVALS = {Kind.LIQUIDATION: "--vs pacing", Kind.OBSERVER: "--vs pacing"}
"""The comparison in the README."""
_BUILT_IN = {
    Kind.DELEVERAGE: "Deleverage",
    Kind.HEDGING: "Hedging",
    Kind.PROTECTION: "Protection",
}
_IMPORTED = {
    "Act", "Annotated", "Decision", "Kind", "Manifest", "Sequence", "Skip",
    "FillingPolicy", "LiquidationPolicy", "MarketView", "OrderQuote", "RoutingPolicy", "TaskQuote",
    *_BUILT_IN.values(),
}  # fmt: skip


def _substitutions(kind: Kind) -> dict[str, str]:
    """Return the template of a kind, based on the built-in policy of that kind if there is one."""
    if kind in _SHORT:
        field, default = re.findall(r"(\w+) = setting\((\w+)", _SHORT[kind])[0]
        method = "targets" if kind is Kind.ROUTING else "bid"
        return {"field": field, "default": default, "method": method, "body": ""}
    if kind in _BUILT_IN:
        class_name = _BUILT_IN[kind]
        return {
            "imports": "Act, Decision, Kind, Manifest, MarketView, Skip",
            "more": f"from policies.{kind.value} import {class_name}, {class_name}Config\n",
            "base": f"{class_name}Config",
            "also": ": those of the built-in policy, and one more",
            "field": "max_acts",
            "limits": "ge=0",
            "about": "Maximum number of actions per view.",
            "default": "10",
            "parent": f"({class_name})",
            "summary": f"Runs the built-in `{kind.value}` policy with a limit on actions per view.",
            "body": _WRAPPING,
        }
    return {
        "imports": "Decision, Kind, Manifest, MarketView, Skip",
        "more": "",
        "base": "msgspec.Struct",
        "also": "",
        "field": "urgent_ppm",
        "limits": "ge=0,\n            le=1_000_000",
        "about": "Health factor in ppm below which a task is reported as urgent.",
        "default": "900_000",
        "parent": "",
        "summary": "Skips every task. Use it as a starting point.",
        "body": _WATCHING,
    }


def write(folder: Path, name: str, kind: Kind) -> list[Path]:
    """Write a new package into `folder/name` and return its files.

    Raises:
        ValueError: the name cannot be a module.
        FileExistsError: the folder already exists.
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
