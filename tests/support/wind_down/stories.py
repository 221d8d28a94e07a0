"""Play one story in which money leaves a network, and print its results as JSON.

    python -m tests.support.wind_down.stories STORY MEMBERS SECONDS_TO_FINALITY LENT_DOLLARS

Run this module as its own process: it replaces the clocks.
"""

from tests.support.faults.virtual_time import clock  # isort: skip

import json
import re
import sys
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest.mock import patch

import trio

from keeper.contracts.records.positions import SystemAccount
from keeper.devnet import launch
from keeper.network.epoch.resume_request import OPTION
from tests.support.chains.finality_steps import FinalitySteps
from tests.support.in_process import attempt
from tests.support.resource_usage import progress
from tests.support.virtual_devnet.distance import distant_node
from tests.support.virtual_devnet.planned import DAY_S, HOUR_S, HUB, VENUE, run_planned
from tests.support.wind_down.network import BLOCK_S, LENDER, WindDownNetwork
from tests.support.wind_down.retired_feed import TwoFeedNetwork, retired_feed

WINNER, LOSER, BYSTANDER, LATE, SECOND_LENDER = range(2, 7)
"""The loser's collateral is WETH. The bystander and the late owner never trade."""
SIZE_ETH, DEPOSIT_USD, DEPOSIT_ETH, SMALL_USD = 5, 10_000, 4, 5_000
MOVE_USD = 60
DISTANT_MEMBER, ONE_WAY_S, OBSERVED_S = 3, 0.15, 200
FEES_USD = 10_000
MAX_ROUNDS = 80
PROBE_HOURS = 0, 0, 1, 2, 3, 50, 50, 50, 166, 168
"""When keepers run after a restore: around the ends of the rules' waits and of the timelock."""
Results = dict[str, Any]


@dataclass
class Withdrawal:
    """An intent that withdraws all of one token."""

    owner: int
    name: str
    shown_s: float
    began: float
    parts: list[float] = field(default_factory=list)
    """When each part was paid."""
    next_at: float = 0
    ended: float = 0


async def withdraw_all(net: WindDownNetwork, owners: Iterable[int]) -> list[Withdrawal]:
    """Let owners begin to withdraw every token that they hold, as the page says.

    The command returns at once for an amount that needs parts, and otherwise waits for it.
    """
    started = []
    for owner in owners:
        for token, dollars in reversed((await net.held(net.account_of(owner))).items()):
            if dollars:
                line = net.from_page(3, who=owner, TOKEN=token, CHAIN=HUB)
                plan, began = json.loads(await net.run(f"{line} --dry --json")), clock.now()
                intent = json.loads(await net.run_while_settling(f"{line} --yes --no-wait --json"))
                ended = clock.now() if intent["state"] == "completed" else 0
                started.append(
                    Withdrawal(owner, intent["id"], plan["expected_s"], began, ended=ended)
                )
    return started


async def advance(net: WindDownNetwork, withdrawals: Iterable[Withdrawal]) -> None:
    """Let each unfinished intent do what is due."""
    for one in withdrawals:
        if not one.ended:
            line = f"intent resume {one.name} --no-wait --json"
            intent = json.loads(await net.as_owner(one.owner, line))
            result = intent["steps"][-1]["result"]
            one.parts = [part["paid_at"] for part in result.get("parts", ())]
            one.next_at = result.get("next_at") or 0
            if intent["state"] == "completed":
                one.ended = max(one.parts, default=clock.now())


async def finish(
    net: WindDownNetwork,
    withdrawals: list[Withdrawal],
    after_round: Callable[[], Awaitable[None]] = trio.lowlevel.checkpoint,
) -> None:
    """Continue the intents until all are paid."""
    for _ in range(MAX_ROUNDS):
        await net.settle()
        await advance(net, withdrawals)
        await after_round()
        progress(f"parts paid: {[len(one.parts) for one in withdrawals if not one.ended]}")
        if not (waiting := [one.next_at for one in withdrawals if not one.ended]):
            return
        if min(waiting) > net.steps.final_at(clock.now()) + net.steps.step_s:
            await net.settle()  # the keepers' own window counts from the final payment
        if min(waiting) > clock.now():
            await net.sleep_until(min(waiting) + BLOCK_S[HUB])
            await advance(net, withdrawals)
    raise TimeoutError(f"unpaid: {withdrawals}")


async def day_old(net: WindDownNetwork, lent_usd: int) -> None:
    """Found the network, and let it age for a day."""
    for owner in (WINNER, BYSTANDER, LATE):
        await net.deposit(owner, DEPOSIT_USD)
    for owner in (LOSER, LATE):
        await net.deposit(owner, DEPOSIT_ETH, "WETH")
    await net.begin(lent_usd)


async def open_positions(net: WindDownNetwork) -> None:
    """Let one trader buy below the later price, and one above it."""
    for owner, move_usd in ((WINNER, 0), (LOSER, 2 * MOVE_USD)):
        net.price_usd += move_usd
        await net.publish_prices()
        await net.open({owner: SIZE_ETH})
    net.price_usd -= MOVE_USD
    await net.settle()


async def leave_pool(net: WindDownNetwork) -> None:
    """Let the lender leave, and wait until the pool has paid what it can."""
    await net.run(net.from_page(2, who=LENDER, CHAIN=VENUE))

    async def is_paid() -> bool:
        return await net.vault_usd(net.account_of(LENDER)) > await net.vault_usd(net.pool)

    await net.settle_until("the pool has paid its lender", is_paid)
    await net.settle()


async def end(net: WindDownNetwork, lent_usd: int) -> Results:
    """All members restore fresh backups, and everybody then follows the page."""
    await day_old(net, lent_usd)
    await net.add_keeper_without_seat(earnings_usd=500)
    await net.age(DAY_S)
    await open_positions(net)
    if len(net.members) > 1:  # a lost log needs peers
        await launch.stop_keepers(net.cluster)
        await net.back_up()
        await net.restore()
        progress(await net.resume())
    await net.close({WINNER: SIZE_ETH, LOSER: SIZE_ETH})
    await net.settle(2)
    await leave_pool(net)
    withdrawals = await withdraw_all(net, (WINNER, LOSER, LENDER))
    largest = withdrawals[-1]
    results: Results = {}

    async def small_withdrawal() -> None:
        """Request it right after the first large part, which leaves the least room."""
        if "small_s" not in results and (largest.parts or largest.ended):
            results["small_s"] = await _time_small_withdrawal(net)

    await finish(net, withdrawals, small_withdrawal)
    progress(f"{largest}, and {results}")
    await withdraw_all(net, [BYSTANDER])
    left = await _keepers_leave(net)
    for owner in (WINNER, LOSER, BYSTANDER):
        left[f"trader {owner}"] = await _left_usd(net, net.account_of(owner))
    left["lender"] = await _left_usd(net, net.account_of(LENDER)) + await net.shares_usd(LENDER)
    progress(f"left: {left}")
    unowned = {
        which.name.lower(): await net.vault_usd(net.system(which)) for which in SystemAccount
    }
    return results | {
        "left_usd": left,
        "unowned_usd": unowned | {"pool": await net.vault_usd(net.pool)},
        "lender_usd": net.wallet_usd(net.owner(LENDER)),
        "shown_s": largest.shown_s,
        "taken_s": largest.ended - largest.began,
        "parts": len(largest.parts),
        "exit_share": await _exit_without_keepers(net),
        "bonds_returned": await _withdraw_bonds(net),
        "not_run": sorted({line for step in net.page.values() for line in step} - net.typed),
    }


async def _left_usd(net: WindDownNetwork, account: bytes) -> float:
    return await net.vault_usd(account) + await net.unsettled_usd(account)


async def _time_small_withdrawal(net: WindDownNetwork) -> float:
    """Return the seconds from the finality of a request until it is paid."""
    await net.as_owner(BYSTANDER, f"account withdraw {SMALL_USD} USDC --chain {HUB} --no-wait")
    final_at = net.steps.final_at(clock.now())

    async def is_paid() -> bool:
        await trio.sleep(BLOCK_S[HUB])  # a backup relayer's transaction needs another block
        return net.wallet_usd(net.owner(BYSTANDER)) >= SMALL_USD

    await net.settle_until("the small withdrawal is paid", is_paid)
    return clock.now() - final_at


def _wallet_of(index: int) -> bytes:
    return bytes([0xE0 + index]) * 20


async def _keepers_leave(net: WindDownNetwork) -> dict[str, float]:
    for keeper in net.cluster.keepers:
        wallet = f"0x{_wallet_of(keeper.index).hex()}"
        await net.run(net.from_page(4, 0, who=keeper.home))
        await net.run(
            net.from_page(4, 1, who=keeper.home, WALLET=wallet) + " --unused-receiver --yes", (1,)
        )
    await net.settle(2)
    return {
        f"keeper {keeper.index}": await _left_usd(net, net.account_of(keeper))
        for keeper in net.cluster.keepers
    }


async def _exit_without_keepers(net: WindDownNetwork) -> float:
    """Return the share of its collateral that the late owner gets."""
    await launch.stop_keepers(net.cluster)
    collateral_usd = await net.vault_usd(net.account_of(LATE))
    await net.run(net.from_page(5, who=LATE))
    await net.sleep_until(clock.now() + 14 * DAY_S + HOUR_S)
    await net.run(net.from_page(5, who=LATE))
    return net.wallet_usd(net.owner(LATE)) / collateral_usd


async def _withdraw_bonds(net: WindDownNetwork) -> float:
    """Return the smallest share of its bond that a keeper gets back, after the exit's 14 days."""
    shares = []
    for keeper in net.cluster.keepers:
        wallet = f"0x{_wallet_of(keeper.index).hex()}"
        before = net.chains[HUB].balance(wallet)
        await net.run(net.from_page(4, 2, who=keeper.home, WALLET=wallet) + " --unused-receiver")
        after = net.chains[HUB].balance(wallet)
        shares.append((after - before) / launch.BOND_WEI * (1 if keeper in net.members else 10))
        await net.run(
            net.from_page(4, 3, who=keeper.home, WALLET=wallet) + " --unused-receiver --yes"
        )
    return min(shares)


async def old_backups(net: WindDownNetwork, lent_usd: int) -> Results:
    """Every kind of payment is made after the backups, to which all members then return."""
    await day_old(net, lent_usd)
    await net.age(DAY_S)
    await open_positions(net)
    await net.back_up()
    backed_up_at = clock.now()
    await net.close({WINNER: SIZE_ETH, LOSER: SIZE_ETH})
    await net.as_owner(LENDER, f"pool leave 2% --chain {VENUE}")
    await net.lend(SECOND_LENDER, DEPOSIT_USD)
    await net.as_owner(BYSTANDER, f"account withdraw {SMALL_USD} USDC --chain {HUB} --no-wait")
    await net.settle(2)
    api = f"--api http://127.0.0.1:{net.members[0].http_port}"  # it knows the unsettled losses
    for owner in (WINNER, LENDER):
        await net.as_owner(owner, f"account withdraw all USDC --chain {HUB} --no-wait {api}")
    await net.settle()
    await net.as_owner(LOSER, "account credit 1000")
    await net.settle()
    before, age_s = await _wealth(net), clock.now() - backed_up_at
    progress(f"before: {before}")
    discount_usd = (await net.held(net.pool))["WETH"] / 100
    await net.restore()
    line = f"network committee resume --yes --home {net.members[0].home}"
    status, _, notes = await attempt(line)
    if not status or OPTION not in notes:
        raise RuntimeError(f"the backup was not refused: {notes}")
    progress(plan := await net.resume(OPTION))
    resumed_at, waits = clock.now(), dict[str, float]()
    probes = {
        "paid": (BYSTANDER, "100 USDC"),
        "credited": (LOSER, "1 WETH"),
        "other": (LATE, "100 USDC"),
    }
    wallets = {name: net.wallet_usd(net.owner(at)) for name, (at, _) in probes.items()}
    for owner, amount in probes.values():
        await net.as_owner(owner, f"account withdraw {amount} --chain {HUB} --no-wait")
    for hours in PROBE_HOURS:
        await net.sleep_until(resumed_at + hours * HOUR_S)
        await net.settle()
        await trio.sleep(BLOCK_S[HUB])  # a backup relayer's transaction needs another block
        for name, (owner, _) in probes.items():
            if net.wallet_usd(net.owner(owner)) > wallets[name]:
                waits.setdefault(name, clock.now() - resumed_at)
        progress(f"{(clock.now() - resumed_at) / HOUR_S:.1f} h: {await _wealth(net)} {waits}")
    after = await _wealth(net)
    return {
        "age_s": age_s,
        "discount_usd": discount_usd,
        "lost_decisions": len(re.findall(r"(?m)^  .*: (a|decision) ", plan)),
        "change_usd": {name: after[name] - before[name] for name in before},
        "waits_s": waits,
        "stolen": sum(["stolen" in str(await member.ready()) for member in net.members]),
    }


async def _wealth(net: WindDownNetwork) -> dict[str, float]:
    """Return each party's dollars in its wallet, its account and the pool. None has a position."""
    owners = {
        "winner": WINNER,
        "loser": LOSER,
        "bystander": BYSTANDER,
        "lender": LENDER,
        "second lender": SECOND_LENDER,
    }
    wealth = {
        name: net.wallet_usd(net.owner(owner))
        + await _left_usd(net, net.account_of(owner))
        + await net.shares_usd(owner)
        for name, owner in owners.items()
    }
    return wealth | {"insurance": await _left_usd(net, net.system(SystemAccount.INSURANCE))}


async def distance(net: WindDownNetwork, lent_usd: int) -> Results:
    """One member is far from the others, and the committee's fees are then paid out."""
    await net.donate(net.system(SystemAccount.COMMITTEE), FEES_USD)
    await net.found()
    await trio.sleep(OBSERVED_S)
    last = [await member.status() or {} for member in net.members]
    await net.age(DAY_S)
    rewards = [await net.vault_usd(net.account_of(member)) for member in net.members]

    far = last[DISTANT_MEMBER]
    return {
        "round_trip_ms": min(peer["round_trip_ms"] for peer in far["peers"]),
        "rewards_share": rewards[DISTANT_MEMBER] / max(rewards),
        "observed_share": far["observed_ppm"] / 10**6,
    }


STORIES = {story.__name__: story for story in (end, old_backups, distance, retired_feed)}


def play(story: str, members: int, final_s: int, lent_usd: int) -> Results:
    """Run a story on a new network. `final_s` is the mean finality."""

    async def run(net: WindDownNetwork) -> Results:
        if story != "distance":
            return await STORIES[story](net, lent_usd)
        with distant_node(Path.cwd() / f"keeper-{DISTANT_MEMBER}", ONE_WAY_S):
            return await distance(net, lent_usd)

    kind = TwoFeedNetwork if story == "retired_feed" else WindDownNetwork
    steps = FinalitySteps(final_s * 4 // 5, final_s * 2 // 5)
    with patch("keeper.devnet.cluster.POLL_S", 2.0):
        return run_planned(kind(members, steps), run)


if __name__ == "__main__":
    sys.stdout.write(json.dumps(play(sys.argv[1], *map(int, sys.argv[2:]))) + "\n")
