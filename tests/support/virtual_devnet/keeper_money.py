"""Follow the money of an arena's members on virtual time, from their bids to an owner's wallet.

    four members trade ─▶ one is killed as it wins, and is penalised ─▶ it returns, and routes funds
    ─▶ every ledger is compared with the chains ─▶ that member's owner withdraws everything

With `--finality SECONDS`, a single member only withdraws. Run this module as its own process: it
replaces the system clocks.
"""

import tests.support.faults.virtual_time  # noqa: F401  # isort: skip

import argparse
import json
import re
import tempfile
from collections import Counter
from decimal import Decimal
from functools import partial
from pathlib import Path
from subprocess import CompletedProcess

import trio

from keeper.chain.concurrent import gather
from keeper.common.units import PPM
from keeper.devnet import playground
from keeper.devnet.cluster import Cluster, KeeperProcess, keeper_command
from keeper.devnet.feeds import Feeds, first_prices
from keeper.devnet.scenarios.arena import market as arena_market
from keeper.devnet.scenarios.arena.game import Arena
from keeper.devnet.scenarios.arena.money import (
    MAX_ERROR_USD,
    NATIVE_USD,
    MoneyReading,
    native_uusd,
    read_holdings,
    read_money,
    read_wallets,
)
from keeper.devnet.sizing import SPARE_ACCOUNTS
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address
from keeper.web.client import get_json
from tests.support.figures import at_least, at_most, figure
from tests.support.resource_usage import progress
from tests.support.scenarios.clusters import devnet
from tests.support.virtual_devnet.rig import virtual_keepers

OWNER = b"\x11" * 20
TRADERS, PLAY_S, AUCTION_S, AWAY_S = 20, 40, 15, 45
MAX_FEES_USD = 20
"""The gas of the withdrawals, and of a running member meanwhile."""
ROUTING = "\n[policy.routing]\nfloor = 120_000_000_000\nmax_security = 3\n"
"""Only the hub has more than this floor."""
REQUIRED = "liquidations", "deliveries", "routing_bridge_fees", "penalties", "award_rewards"
NAMED = re.compile(r"^  (?!unpaid rewards|next payout).* on .*: ([\d,.]+) (\w+)$", re.MULTILINE)
"""An item that `withdraw` names as left. No chain shows the rewards that the network owes."""


async def _wallet(keeper: KeeperProcess, *words: str) -> CompletedProcess[bytes]:
    return await trio.run_process([*keeper_command(), "wallet", *words, "--home", str(keeper.home)])


async def _next_winner(cluster: Cluster) -> KeeperProcess:
    """Return a keeper that has just won a liquidation."""
    keepers = {
        f"0x{keeper.keys.address.hex()}": keeper for keeper in cluster.keepers if keeper.keys
    }
    while True:
        page = await get_json("127.0.0.1", cluster.keepers[0].http_port, "/network/state")
        assert isinstance(page, dict)
        newest = max(row["view"] for row in page["views"])
        for row in page["auctions"]:
            if (row["kind"], row["award_view"]) == ("liquidation", newest):
                return keepers[row["winner"].lower()]
        await trio.sleep(0.1)


async def _miss_a_turn_and_route(cluster: Cluster, feeds: Feeds) -> KeeperProcess:
    """Kill a winner after a price fall. Nobody trades, because a void award has no penalty."""
    await cluster.finish_auctions(progress)
    keeper = None
    while keeper is None:
        feeds.prices[arena_market.MARKET] = feeds.prices[arena_market.MARKET] * 98 // 100
        with trio.move_on_after(AUCTION_S):
            keeper = await _next_winner(cluster)
    keeper.kill()
    await trio.sleep(AWAY_S)
    path = keeper.home / "keeper.toml"
    settings = re.sub(
        r"(?m)^liquidation = ", r'routing = "routing"\n\g<0>', path.read_text(), count=1
    )
    path.write_text(settings + ROUTING)
    await keeper.start()
    return keeper


async def _read_all(cluster: Cluster) -> list[MoneyReading]:
    return await gather([partial(read_money, cluster, keeper.home) for keeper in cluster.keepers])


async def _play(cluster: Cluster) -> None:
    arena = Arena(arena_market.PriceReplay(arena_market.read_steps(None)), TRADERS, 1, progress)
    hub = cluster.spec.chain(cluster.spec.hub)
    async with arena.market(cluster) as feeds:
        for keys in filter(None, (keeper.keys for keeper in cluster.keepers)):
            filler = role_address(keys.operator, SenderRole.SETTLEMENT)
            await cluster.wallets[hub.id].send(*playground.mint_calls(hub, filler, 100_000))
        starts = await _read_all(cluster)
        async with arena.trading(cluster, feeds):
            await trio.sleep(PLAY_S)
        with trio.fail_after(300):
            penalised = await _miss_a_turn_and_route(cluster, feeds)
        await trio.sleep(PLAY_S / 2)
        counts = Counter[str]()
        for keeper, start, end in zip(
            cluster.keepers, starts, await _read_all(cluster), strict=True
        ):
            name = f"arena.money.keeper-{keeper.index}"
            figure(f"{name}.gain", (end.holdings - start.holdings) / PPM, "USD")
            at_most(f"{name}.ledger_error", end.error_usd(start), "USD", MAX_ERROR_USD)
            for total in json.loads((await _wallet(keeper, "income", "--json")).stdout)["totals"]:
                counts[total["kind"]] += total["count"]
        for kind in REQUIRED:
            at_least(f"arena.money.{kind}", counts[kind], "entries", 1)
        await _withdraw(cluster, penalised, 0)


async def _withdraw(cluster: Cluster, keeper: KeeperProcess, finality_s: int) -> None:
    """Withdraw everything, and repeat the command while the request is not final."""
    name, command = (
        f"arena.withdrawal.finality_{finality_s}s",
        ("withdraw", f"0x{OWNER.hex()}", "--yes", "--unused-receiver"),
    )
    held = await read_holdings(cluster, keeper.home)
    if not finality_s:
        await keeper.stop()
    notes = (await _wallet(keeper, *command)).stderr.decode()
    progress(notes)
    named = sum(
        Decimal(amount.replace(",", "")) * (NATIVE_USD if token == "native" else 1)
        for amount, token in NAMED.findall(notes)
    )
    left = Decimal(await read_holdings(cluster, keeper.home)) / PPM
    figure(f"{name}.left", float(left), "USD")
    at_most(f"{name}.left_unnamed", round(max(0.0, float(left - named)), 2), "USD", 0)
    for _ in range(4):
        await trio.sleep(1.1 * finality_s / 4 + 5)
        await _wallet(keeper, *command)
    rows = json.loads((await _wallet(keeper, "balances", "--json")).stdout)
    bond = sum(claim["units"] for row in rows for claim in row["claims"] if claim["kind"] == "bond")
    kept = native_uusd(bond + sum(row["native_wei"] for row in rows))
    missing = held - kept - await read_wallets(cluster, [OWNER])
    at_most(
        f"{name}.not_paid_out", missing / PPM, "USD besides the bond and kept gas", MAX_FEES_USD
    )


async def _withdraw_slowly(cluster: Cluster, finality_s: int) -> None:
    (keeper,), hub = cluster.keepers, cluster.spec.chain(cluster.spec.hub)
    assert keeper.keys is not None
    wallet = cluster.wallets[hub.id]
    await wallet.send(
        *playground.keeper_calls(cluster.spec, hub, wallet.address, keeper.keys.operator)
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(Feeds(cluster, first_prices(cluster), 20).run)
        await _withdraw(cluster, keeper, finality_s)
        nursery.cancel_scope.cancel()


async def _run(folder: Path, finality_s: int) -> None:
    start = partial(devnet, folder, announce=progress, accounts=TRADERS + SPARE_ACCOUNTS)
    if finality_s:
        async with start(1, tick_ms=5_000, finality_s=finality_s) as cluster:
            await _withdraw_slowly(cluster, finality_s)
        return
    async with start(
        4, playground=True, strategies=arena_market.STRATEGIES, adjust=arena_market.parameters
    ) as cluster:
        await _play(cluster)


def main() -> None:
    """Print every figure."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--finality", type=int, default=0)
    parser.add_argument("--dir", help="an empty directory that keeps the homes and logs")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, virtual_keepers() as virtual:
        trio.run(_run, Path(options.dir or folder), options.finality, clock=virtual)


if __name__ == "__main__":
    main()
