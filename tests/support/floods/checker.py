"""Run the honest users beside one flood with one lowered bound, and judge them by the control."""

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import fields
from importlib import import_module
from unittest.mock import patch

import trio

from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import Feeds
from keeper.network.duties.relay_queue import LaneKind
from p2p.port import Limits
from tests.support.floods.bounds import LIMITS, Lowered
from tests.support.floods.outsider import CHAIN_FLOODS, ChainFlood
from tests.support.floods.peers import PEER_FLOODS
from tests.support.floods.users import Results, Users
from tests.support.floods.world import Terms, run_in_world

TERMS = Terms(tick_ms=2_000, finality_s=60)
"""Few views make a run cheap. The answer to the margin call is still not final after the fall."""
HEAD_START_S = 4
"""The flood begins this long before the users act."""
RUN_S = 130
LATER_S = 12
"""A user may wait this much longer than in the control: six views."""


@contextmanager
def lowered(bound: str, value: int) -> Iterator[None]:
    """Lower a bound in its module, and in each module that has imported it."""
    home, _, name = bound.partition(":")
    with ExitStack() as stack:
        if home == LIMITS:
            defaults = (value if it.name == name else it.default for it in fields(Limits))
            stack.enter_context(patch.object(Limits.__init__, "__defaults__", tuple(defaults)))
        else:
            real = getattr(import_module(home), name)
            for module in list(sys.modules.values()):
                source = getattr(module, "__file__", None) or ""
                has_it = source.endswith(".py") and vars(module).get(name) is real
                if has_it and (module.__name__ == home or _imports(source, home)):
                    stack.enter_context(patch.object(module, name, value))
            if name == "MAX_CALLS":  # an enumeration has copied it
                stack.enter_context(patch.object(LaneKind.BATCHED, "decisions", value))
        yield


def _imports(source: str, module: str) -> bool:
    with open(source, encoding="utf-8") as file:
        return f"from {module} import " in file.read()


def run_flood(run: Lowered | None) -> Results:
    """Return the users' results beside a flood, or those of the control."""
    import_module("keeper.network.node")  # with every module that imports a bound
    name = run.flood if run else ""

    async def story(cluster: Cluster, feeds: Feeds) -> Results:
        users, flood = Users(cluster, feeds), CHAIN_FLOODS.get(name, ChainFlood([]))
        crowd = flood.crowd(users.accounts)
        await users.prepare(crowd)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(flood.run, users.accounts, crowd)
            if name in PEER_FLOODS:
                nursery.start_soon(PEER_FLOODS[name], cluster.keepers)
            await trio.sleep(HEAD_START_S)
            await users.act(list(users.actions()), RUN_S)
            nursery.cancel_scope.cancel()
        return users.results

    with ExitStack() as stack:
        if run:
            stack.enter_context(lowered(run.bound, run.value))
        return run_in_world(TERMS, story)


def harms(results: Results, control: Results) -> list[str]:
    """Return what a flood has cost the honest users without a word to them."""
    found = []
    for name in results.actions:
        if name in results.told:
            continue
        if name not in results.waits:
            found.append(f"{name} did not come within {RUN_S} s")
        elif (later_s := results.waits[name] - control.waits[name]) > LATER_S:
            found.append(f"{name} came {later_s:.0f} s later")
    if results.liquidated_usd:
        found.append(f"${results.liquidated_usd:,.0f} were liquidated after an answer")
    arrived, due = results.bids
    if arrived < due:
        found.append(f"{arrived} of {due} bids arrived")
    if results.banned:
        found.append(f"{results.banned} members were muted or banned")
    return found


def violations(run: Lowered, results: Results, control: Results) -> list[str]:
    """Return the harms of a flood, unless a member has raised the alert that names its bound."""
    is_named = run.alert in set(results.alerts) - set(control.alerts)
    return [] if is_named else harms(results, control)
