"""Measure `--via best`: the route and cost of 18 transfers, and times at 16 minutes to finality.

`--part costs` sends each transfer over every route on local chains with published fees
(tests/support/bridges/chains.py), and reads the costs from balances and receipts. The CCTP
stand-in uses far less gas than Circle's contracts, so its calls count with Circle's figures.
The fees are 1 basis point plus a fill's gas for Across, and 1 to 1.3 for fast CCTP. 150,000 gas
cost $0.02 on a rollup and $0.50 on Ethereum.

`--part times` runs a devnet on virtual time, with one member and 20 s for an attestation.
"""

import subprocess
import sys
import tempfile
from functools import partial
from itertools import product
from pathlib import Path
from typing import NamedTuple

from keeper.chain.gas_estimates import CallKind
from keeper.common.units import ChainId
from keeper.trader import Client, RefusedError, TraderIntent
from tests.support.bridges.chains import (
    ETHER_UUSD,
    ETHEREUM,
    GAS_WEI,
    OTHER_ROLLUP,
    ROLLUP,
    BridgedChains,
    bridged_chains,
)
from tests.support.chains.trader_chains import USD
from tests.support.figures import at_least, at_most, figure, run_parts

DIRECTIONS = {
    "between rollups": (ROLLUP, OTHER_ROLLUP),
    "from Ethereum": (ETHEREUM, ROLLUP),
    "to Ethereum": (ROLLUP, ETHEREUM),
}
IN_TIME = {
    "1m": ("across", "cctp:fast"),
    "30m": ("across", "cctp:fast", "cctp:standard", "keepers"),
}
"""The routes that deliver within each deadline. The last two wait for finality."""
CENT, PAYEE = 10_000, b"\x77" * 20


class _Case(NamedTuple):
    origin: ChainId
    destination: ChainId
    dollars: int

    def plan(self, client: Client, via: str, within: str = "30m") -> TraderIntent:
        client.connection.unused_receiver = True
        return client.plan_delivery(
            self.dollars, chain=self.destination, source=self.origin, to="0x" + PAYEE.hex(),
            via=via, within=within,
        )  # fmt: skip


def _gas_uusd(
    chains: BridgedChains, sender: str, chain: ChainId, first: int, cctp: CallKind
) -> int:
    """Return the cost of a sender's gas from a block on, at the chain's usual price."""
    stand_in = chains.sections["cctp"]["chains"][str(chain)]["messenger"].lower()
    gas = sum(
        cctp.measured(amsterdam=False) if receipt["to"] == stand_in else int(receipt["gasUsed"], 16)
        for number in range(first, chains.link.head(chain).number + 1)
        for receipt in chains.link.response(chain, "eth_getBlockReceipts", [hex(number)])["result"]
        if receipt["from"] == sender.lower()
    )
    return gas * GAS_WEI[chain] * ETHER_UUSD // 10**18


def _send(chains: BridgedChains, case: _Case, via: str) -> tuple[int, int] | None:
    """Return the real and the confirmed cost in µUSD. The keepers' order is only opened."""
    with chains.scenario(chains.folder / "state") as client:
        try:
            intent = case.plan(client, via)
        except RefusedError:
            return None
        owner = client.connection.owner
        calls = {case.origin: CallKind.BRIDGE_SEND, case.destination: CallKind.BRIDGE_DELIVERY}
        first = {chain: chains.link.head(chain).number + 1 for chain in calls}
        before = chains.tokens(case.origin, owner)
        client.execute(intent, wait=via != "keepers")
        has_arrived = chains.tokens(case.destination, PAYEE) == case.dollars * USD
        if not (intent.state == "waiting" if via == "keepers" else has_arrived):
            raise SystemExit(f"the transfer failed: {intent}")
        fee = before - chains.tokens(case.origin, owner) - case.dollars * USD
        gas = sum(
            _gas_uusd(chains, client.address, chain, first[chain], calls[chain]) for chain in calls
        )
        return fee + gas, intent.fees_uusd + intent.gas_uusd


def _costs(chains: BridgedChains) -> None:
    best = baseline = 0
    shares = []
    for direction, dollars in product(DIRECTIONS, (100, 10_000, 1_000_000)):
        case = _Case(*DIRECTIONS[direction], dollars)
        sent = {via: costs for via in IN_TIME["30m"] if (costs := _send(chains, case, via))}
        shares += [real / confirmed for via, (real, confirmed) in sent.items() if via != "keepers"]
        for via, (real, _) in sent.items():
            figure(f"${dollars:,} {direction} via {via}", real / USD, "USD")
        for within, routes in IN_TIME.items():
            costs_in_time = {via: sent[via][0] for via in routes if via in sent}
            lowest = min(costs_in_time.values())
            cheapest = [via for via, cost in costs_in_time.items() if cost < lowest + CENT]
            with chains.scenario(chains.folder / "state") as client:
                chosen = case.plan(client, "best", within).routes[0]
            name = f"${dollars:,} {direction} within {within}: expected for {chosen.name}"
            figure(
                name, chosen.cost_uusd / USD, "USD", " or ".join(cheapest), chosen.name in cheapest
            )
            best, baseline = best + (chosen.name in cheapest), baseline + ("keepers" in cheapest)
    figure("cheapest route in time, --via keepers", baseline, "of 18")
    at_least("cheapest route in time, --via best", best, "of 18", 18)
    at_most(
        "highest real cost of a bridge, as a share of the confirmed one", max(shares), "ratio", 1
    )


def costs() -> None:
    """Print the figures of the routes."""
    with tempfile.TemporaryDirectory() as name, bridged_chains(Path(name)) as chains:
        _costs(chains)


if __name__ == "__main__":
    times = partial(subprocess.check_call, [sys.executable, "-m", "scripts.benches._route_times"])
    run_parts(__doc__, {"costs": costs, "times": times})
