"""The checkers of the search. Each turns a seed into the arguments of one short `scripts/bench`."""

import shlex
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from tests.support.faults.stories import PRODUCTS
from tests.support.floods.bounds import FLOODED
from tests.support.pairs.worlds import WORLDS
from tests.support.shared_data import ROOT

RULES = ("keeper/common", "keeper/contracts", "keeper/margin", "keeper/snapshot")
NODE = (
    *("keeper/common", "keeper/contracts", "keeper/settings", "keeper/chain", "keeper/node"),
    *("keeper/transactions", "keeper/bridges", "keeper/route", "keeper/venues", "keeper/cli"),
)
NETWORK = (*NODE, *RULES, "keeper/network", "keeper/flows", "keeper/trader", "p2p", "policies")
STANDALONE = (*NODE, "keeper/standalone", "keeper/guard", "keeper/liquidator")

GATE_CASES = 60
"""The cases of a story's gate in one run. They are a fair sample, which the seed chooses."""
STORMS = 5
LIVES = 6
"""The short lives of a borrower or a hedger in one run."""
FLOODS = "orders", "idle", "quotes", "gossip", "logs", "followers", "hidden", "main"


@dataclass(frozen=True, slots=True)
class Checker:
    """A checker, and the folders whose changes it can notice."""

    packages: tuple[str, ...]
    arguments: Callable[[int], str]
    is_fixed: bool = False
    """It draws nothing at random, so it runs only once for each state of its packages."""


def _in_turn(choices: Sequence[str], seed: int) -> str:
    return choices[seed % len(choices)]


def _batch(seed: int, size: int) -> str:
    return f"--seeds {seed * size}:{(seed + 1) * size}"


def _gate(product: str) -> Callable[[int], str]:
    stories = PRODUCTS[product]
    return lambda seed: (
        f"faults --story {_in_turn(stories, seed)} --seed {seed} --first {GATE_CASES}"
    )


def _storms(product: str) -> Callable[[int], str]:
    stories = PRODUCTS[product]
    return lambda seed: (
        f"faults --story {_in_turn(stories, seed)} --only storms {_batch(seed, STORMS)}"
    )


def _pairs(seed: int) -> str:
    worlds = [f"--world {shlex.quote(world)}" for world in WORLDS]
    return f"pairs {_in_turn([*worlds, '--part loans guards'], seed)} --seed {seed}"


def _flood(seed: int) -> str:
    lowered = [f"lowered --bound {shlex.quote(run.name)}" for run in FLOODED]
    return f"floods --part {_in_turn([*FLOODS, *lowered], seed)}"


def _seeded_tests(seed: int) -> str:
    tests = sorted((ROOT / "tests").rglob("test_*.py"))
    files = [str(test.relative_to(ROOT)) for test in tests if "mark.more_seeds" in test.read_text()]
    return f"seeded_tests --file {_in_turn(files, seed)}"


CHECKERS = {
    "campaign": Checker(RULES, lambda seed: f"campaign --seeds {seed}"),
    "economy": Checker(RULES, lambda seed: f"campaign --part economy --seeds {seed}"),
    "pairs": Checker(RULES, _pairs),
    "network-gate": Checker(NETWORK, _gate("network")),
    "network-storms": Checker(NETWORK, _storms("network")),
    "trader-lives": Checker(NETWORK, lambda seed: f"trader_lives --seeds {seed}"),
    "committee-lives": Checker(NETWORK, lambda seed: f"committee_lives --seeds {seed}"),
    "filler-lives": Checker(NETWORK, lambda seed: f"filler_lives --seeds {seed}"),
    "standalone-gate": Checker(STANDALONE, _gate("standalone")),
    "standalone-storms": Checker(STANDALONE, _storms("standalone")),
    "borrower-lives": Checker(STANDALONE, lambda seed: f"lives {_batch(seed, LIVES)}"),
    "borrower-defaults": Checker(STANDALONE, lambda seed: f"defaults {_batch(seed, LIVES)}"),
    "hedger-lives": Checker(STANDALONE, lambda seed: f"hedge_orders {_batch(seed, LIVES)}"),
    "floods": Checker(NETWORK, _flood),
    "seeded-tests": Checker((*RULES, "p2p"), _seeded_tests),
    "properties": Checker(RULES, lambda _: "campaign --part properties", is_fixed=True),
    "defaults": Checker(STANDALONE, lambda _: "defaults --set-up '*'", is_fixed=True),
}
