"""The options of the tests' scenarios. Each is imported when it runs, as the product's are."""

from functools import partial
from importlib import import_module
from typing import Any

from keeper.cli.devnet.lifetime import CACHE
from keeper.cli.devnet.scenarios import NETWORK_OPTIONS, SCENARIOS, DevnetScenario
from keeper.cli.devnet.session import DevnetSession, UpOptions


def _on_network(module: str, session: DevnetSession, options: UpOptions, **changes: Any) -> None:
    run = import_module(f"{__package__}.{module}").run
    session.play_on_network(options, lambda cluster, _, announce: run(cluster, announce), **changes)


def _flows(session: DevnetSession, options: UpOptions) -> None:
    from tests.support.scenarios import flows

    session.play_on_network(options, flows.run, policies={"filling": "filling"})


def _neutral(session: DevnetSession, options: UpOptions) -> None:
    from tests.support.scenarios.hedging_policy import SECTIONS

    policies = {"hedging": "hedging"}
    _on_network("hedging_policy", session, options, policies=policies, sections=SECTIONS)


def _protect(session: DevnetSession, _: UpOptions) -> None:
    from tests.support.scenarios import protect

    session.play(partial(protect.run, session.folder, CACHE, session.progress.announce))


def offer_scenarios() -> None:
    """Add the tests' scenarios to those of `keeper devnet up` in this process."""
    SCENARIOS["quorum-lost"] = DevnetScenario(
        "too few keepers: nothing is sealed or executed, until they return",
        partial(_on_network, "quorum"),
    )
    SCENARIOS["flows"] = DevnetScenario(
        "collateral moves by atomic flows over three chains, on the best current route",
        _flows,
        takes=NETWORK_OPTIONS | {"--finality"},
        chains=(3, 4),
    )
    SCENARIOS["protect"] = DevnetScenario(
        "two keepers that hold only gas save a loan with its owner's orders; one is killed",
        _protect,
        takes=(),
        needs_anvil=True,
    )
    SCENARIOS["bitcoin"] = DevnetScenario(
        "UTXO collateral backs a position, pays its loss, and the rest is withdrawn",
        partial(_on_network, "bitcoin", coins=True),
    )
    SCENARIOS["neutral"] = DevnetScenario(
        "a policy keeps a long and a short balanced; an account without it is liquidated",
        _neutral,
        chains=(3, 4),
    )
    SCENARIOS["orders"] = DevnetScenario(
        "keepers bid rebates for orders; a killed winner is slashed, and the next delivers",
        partial(_on_network, "orders", playground=True),
    )
