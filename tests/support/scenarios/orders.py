"""Scenario: keepers bid rebates to fill users' cross-chain orders, and a winner is killed.

a keeper joins with a custom policy ─▶ a trader holds a position, protects it, and withdraws
a user orders a delivery ─▶ the custom policy outbids the built-in one ─▶ the user gets the rebate
it wins again and is killed ─▶ it loses its lock ─▶ the second rank delivers

Users act through the client, and the new keeper through `keeper network join`. The scenario
controls only the chains, the feeds and the faucet directly.

Value is `conserved` if the vaults' balances match their records, and profits and losses sum to
zero.
"""

import secrets
import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import trio

from keeper.common.abi import word
from keeper.common.errors import ConfigError, LocalError
from keeper.common.units import PPM
from keeper.contracts.records.bonds import SLASHED_TOPIC
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.intents import CLOSED_TOPIC, FILLED_TOPIC, OPEN_TOPIC, REBATED_TOPIC
from keeper.devnet import playground
from keeper.devnet.cluster import Cluster, scaled_timeout
from keeper.devnet.faucet_amounts import FAUCET_TOKENS
from keeper.devnet.feeds import publishing_prices
from keeper.devnet.launch import Announce
from keeper.devnet.operators import Operator
from keeper.devnet.results import read_chains, read_store
from keeper.devnet.scenarios.liquidation import MARKET, all_sealed, until
from keeper.devnet.scenarios.report import conserved
from keeper.settings import config
from keeper.snapshot.competition.order_state import AwardOutcome
from keeper.trader import Client, TraderIntent

JOIN = "keeper network join . --name custom --policy rebates.py:Rebates"
MIN_KEEPERS = 3
"""With the new keeper, the committee must survive the loss of one member."""
ATTEMPTS = 5
"""Orders that are tried for each step. On a busy machine a bid can miss its round."""
MAX_VIEWS = 3
"""The most views that the median order may take from finality to its award."""
ENDED = frozenset(outcome.value for outcome in AwardOutcome)

Row = dict[str, Any]


async def _blocking[T](call: Callable[[], T]) -> T:
    # The type stubs predate `abandon_on_cancel`.
    return await trio.to_thread.run_sync(call, abandon_on_cancel=True)  # type: ignore[call-arg]


class OrdersScenario:
    """The scenario's steps. `rows` holds the latest auction row of each order."""

    def __init__(self, cluster: Cluster, announce: Announce) -> None:
        self.cluster, self.announce = cluster, announce
        self.origin, self.destination = (spec.id for spec in cluster.contracts[:2])
        # Its folder holds only the log, because `keeper network join` needs an empty home.
        self.custom = Operator(len(cluster.keepers), cluster.folder / "custom-log", 0, 0)
        self.user, self.trader = (
            Client(cluster.folder, secrets.token_bytes(32), state_dir=cluster.folder / "clients")
            for _ in range(2)
        )
        self.rows: dict[str, Row] = {}
        self.deliveries: list[str] = []
        self.intents: list[TraderIntent] = []

    async def join(self) -> None:
        """Start the keeper with the custom policy, and wait until it can bid."""
        custom, folder = self.custom, self.cluster.folder
        shutil.copy(Path(__file__).with_name("rebate_policy.py"), folder / "rebates.py")
        custom.home.mkdir()
        custom.guard = self.cluster.guard  # registers the process, to stop it with the devnet
        await custom.launch(JOIN)

        async def has_funds() -> bool:
            if custom.process is not None and custom.process.returncode is not None:
                raise LocalError(f"`{JOIN}` failed", where=str(custom.home / "keeper.log"))
            if not (folder / "custom" / "keeper.db").exists():
                return False
            custom.http_port = config.load(folder / "custom").http.port
            status = await custom.status() or {}
            custom.address = status.get("address", "").lower()
            return bool((status.get("filling") or {}).get("rebate_funds_uusd"))

        await until("a funded filler with the custom policy", has_funds, 90)

    def trade(self) -> None:
        """Run the three intents that concern a margin account: hold, protect and withdraw."""
        client = self.trader
        client.deposit(5_000, chain=self.origin)
        self.intents.append(client.execute(client.plan_position(MARKET, 1)))
        floor = (client.show().health_ppm or PPM) // PPM + 1
        plan = client.plan_protection(floor, budget=5_000, duration="5s")
        self.intents.append(client.execute(plan))
        self.intents.append(client.execute(client.plan_withdrawal(500, chain=self.destination)))

    async def _row(self, order: str, holds: Callable[[Row], bool], description: str) -> Row:
        """Poll the first keeper until an order's row meets a condition."""
        with trio.move_on_after(scaled_timeout(90)):
            while True:
                status = await self.cluster.keepers[0].status() or {}
                self.rows |= {row["order"]: row for row in status.get("order_auctions", ())}
                if order in self.rows and holds(self.rows[order]):
                    return self.rows[order]
                await trio.sleep(0.15)
        raise LocalError(f"{description} did not happen: {self.rows.get(order, order)}")

    async def deliver(self, *, kill: bool) -> Row:
        """Order a delivery, and return its last row. With `kill`, a custom winner is killed."""
        plan = partial(
            self.user.plan_delivery, 1_000, chain=self.destination, source=self.origin, fee=5
        )
        intent = await _blocking(lambda: self.user.execute(plan(), wait=False))
        order = intent.steps[-1].result["order"]
        self.deliveries.append(order)
        lock = await self._kill_winner(order) if kill else 0
        row = await self._row(order, lambda row: row["state"] in ENDED, "the paid delivery")
        self.intents.append(await _blocking(lambda: self.user.execute(intent.id)))
        return row | {"lock": lock}

    async def _kill_winner(self, order: str) -> int:
        """Kill the custom keeper if it wins, and return its lock.

        The destination mines no block for about a second, so the winner cannot deliver first.
        """
        chain = self.cluster.chains[self.destination]
        await self._row(order, lambda _: True, "the task")
        chain.is_paused = True
        try:
            row = await self._row(order, lambda row: row["state"] != "open", "the award")
            if (row["state"], row["winner"]) != ("awarded", self.custom.address):
                return 0
            self.announce("the custom keeper has won again and is killed")
            self.custom.kill()
            return int(row["lock"])
        finally:
            chain.is_paused = False

    async def until_custom_wins(self, *, kill: bool) -> Row:
        """Order deliveries until the custom keeper wins one, and return the last one's row."""
        for _ in range(ATTEMPTS - 1):
            row = await self.deliver(kill=kill)
            outbid = row["winner"] == self.custom.address and row["rebate_uusd"]
            if row["lock"] if kill else outbid:
                return row
        return await self.deliver(kill=kill)

    async def report(self, won: Row, missed: Row) -> dict[str, Any]:
        """Wait until the fillers are paid and the penalty is taken, and read the chains."""
        cluster = self.cluster

        async def settled() -> bool:
            status = await cluster.keepers[0].status() or {}
            paying = any(row["state"] not in ENDED for row in status.get("order_auctions", ()))
            return status.get("outstanding") == 0 and not paying

        await until("the settlement of all decisions", settled, 60)
        facts = await read_chains(cluster)
        opened, filled, closed = (
            sum(len(chain_facts.events("Intents", topic)) for chain_facts in facts.values())
            for topic in (OPEN_TOPIC, FILLED_TOPIC, CLOSED_TOPIC)
        )
        slashed = facts[cluster.spec.hub].events("Bonds", SLASHED_TOPIC)
        killed = word(bytes.fromhex(self.custom.address[2:]))
        rebated = facts[self.origin].events("Intents", REBATED_TOPIC)
        rebated = [log for log in rebated if "0x" + log.topics[1].hex() in self.deliveries]
        views = [r["award_view"] - r["since_view"] for r in self.rows.values() if r["award_view"]]
        report = {
            "intents": sorted({intent.kind for intent in self.intents}),
            "orders": opened,
            "delivered": filled,
            "rebates_uusd": sum(unsigned(log.data, 1) for log in rebated),
            "slashed": len({log.topics[1] for log in slashed}),
            "slashed_wei": sum(unsigned(log.data, 0) for log in slashed if log.topics[1] == killed),
            "lock_wei": missed["lock"],
            "views_to_award": {"min": min(views), "max": max(views)},
            "conserved": closed == opened
            and conserved(cluster, facts, await read_store(cluster.keepers[0])),
        }
        owed = sum(self.rows[order]["rebate_uusd"] for order in self.deliveries)
        checks = {
            "every intent was completed": all(
                intent.state == "completed" for intent in self.intents
            ),
            "every order was delivered": filled == opened,
            "the custom policy outbid a rival and delivered": won["keeper"] == self.custom.address
            and won["rebate_uusd"] > 0,
            "the user received every rebate": report["rebates_uusd"] == owed > 0,
            "the killed winner lost its lock": report["slashed_wei"] == missed["lock"] > 0,
            "no other keeper was slashed": report["slashed"] <= 1,
            "the second rank delivered": missed["rank"] == 1,
            f"the median award took at most {MAX_VIEWS} views": sorted(views)[(len(views) - 1) // 2]
            <= MAX_VIEWS,
            "conserved": report["conserved"],
        }
        failed = [assertion for assertion, holds in checks.items() if not holds]
        return {"ok": not failed, "failed": failed, **report}


async def run(cluster: Cluster, announce: Announce) -> dict[str, Any]:
    """Play the scenario on a cluster with a faucet (playground.py), and return its report.

    Raises:
        ConfigError: the cluster has too few keepers.
    """
    if len(cluster.keepers) < MIN_KEEPERS:
        raise ConfigError(f"this scenario needs at least {MIN_KEEPERS} keepers", where="--keepers")
    scenario = OrdersScenario(cluster, announce)
    urls = {str(chain): anvil.url for chain, anvil in cluster.chains.items()}
    try:
        async with publishing_prices(cluster):
            await cluster.wait("a sealed view", all_sealed, 60)
            announce("a keeper joins with a custom policy; fillers and users get funds")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(scenario.join)
                for client in (scenario.user, scenario.trader):
                    owner = bytes.fromhex(client.address[2:])
                    await playground.faucet(cluster.contracts, urls, owner, FAUCET_TOKENS)
                await playground.fund(cluster)
            announce(
                "a trader holds a position, protects it and withdraws; a user orders a delivery"
            )
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_blocking, scenario.trade)
                won = await scenario.until_custom_wins(kill=False)
            announce("the custom keeper takes its seat")  # a committee change would excuse a winner
            await cluster.wait(
                "the next committee",
                lambda seen: all(status.get("members") == len(seen) for status in seen.values()),
                180,
                [*cluster.keepers, scenario.custom],
            )
            missed = await scenario.until_custom_wins(kill=True)
            return await scenario.report(won, missed)
    finally:
        with trio.CancelScope(shield=True):
            await scenario.custom.stop()
