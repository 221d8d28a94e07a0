"""Found a network with the commands of the guides, then join it, earn in it and leave it.

plan ─▶ deploy ─▶ four operators bond ─▶ ceremony ─▶ the key is registered ─▶ views are sealed
a fifth bonds too little for a seat ─▶ prices fall ─▶ it wins awards ─▶ the members are paid
the fifth raises its bond and a member leaves ─▶ ceremony ─▶ timelock ─▶ the next committee seals

The plan is the deployment's configuration, mine.toml. The pools hold the keepers' unpaid rewards.
The scenario uses no commands for the chains, their tokens and feeds, or the traders.
"""

import json
import os
import re
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import trio

from keeper.common.errors import LocalError
from keeper.common.units import PPM, symbol
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import Cluster, write_key
from keeper.devnet.feeds import Feeds, publishing_prices
from keeper.devnet.gas_faucet import give_gas
from keeper.devnet.launch import TICK_MS, Announce
from keeper.devnet.nodes.clients import ChainClient
from keeper.devnet.operators import Machine, Operator
from keeper.devnet.rehearsal import Rehearsal, run_chains
from keeper.devnet.results import verdict
from keeper.devnet.scenarios.liquidation import (
    MARKET,
    KeeperStatuses,
    Options,
    all_sealed,
    take_positions,
    until,
)
from keeper.devnet.traders import USD, TraderActions, make_trader
from keeper.settings import network
from keeper.settings.keys import address_of
from keeper.settings.parameters import Parameters

NEW = "keeper network new mine.toml --chain $HUB --chain $VENUE --members $MEMBERS"
DEPLOY = "keeper network deploy mine.toml --key deployer.key"
INIT_FIRST = (
    "keeper init home --network mine.json --rpc $HUB --rpc $VENUE --mode live --address $HOST"
    " --operator-key operator.key"
)
INIT = INIT_FIRST + " --bootstrap $PEER"
JOIN = "keeper network join mine.json --home home --bond $BOND --admin $ADMIN --gas 0.05"
DOCTOR = "keeper doctor --home home"
FOUND = "keeper network found mine.toml --key deployer.key --record recovery-1.bin"
STATUS = "keeper status --home home"
APPROVE = "keeper network approve member $NEWCOMER --home home"
LEAVE = "keeper network bond leave --home home --admin-key admin.key"

MEMBERS, TRADERS = 4, 8
BOND = 4
USED_MARGIN_PPM = 870_000
"""A trader's initial margin as a share of its deposit. The fall then makes it liquidatable."""
FURTHER_FALLS, FURTHER_FALL_PPM = 2, 50_000
"""One auction liquidates all traders, and a keeper that is two views late misses it. A liquidation
restores only the target health, so each small fall starts another auction."""
WAIT_S = 10
"""The defaults are a day between payouts and a timelock of 48 hours."""
OUTBID = "\n[policy.liquidation]\nbid_share_ppm = 995_000\n"
"""The fifth keeper bids 99.5 % of the profit, where the default is 98 %."""
STEADY = "\n[policy.liquidation]\nraise_ppm = 0\n"
"""By default, a member that is behind bids its whole profit. A keeper without receipts assumes more
gas, so it could not beat that."""


@dataclass(frozen=True, slots=True)
class Hosts:
    """The five operators' machines, and the address at which they reach the chains."""

    machines: Sequence[Machine] = field(default=(Machine(),) * (MEMBERS + 1))
    chains: str = "127.0.0.1"


class FoundingScenario:
    """The founder and the operators of one network."""

    def __init__(
        self, founder: Operator, operators: list[Operator], chains: Rehearsal, finality_s: int
    ) -> None:
        self.founder, self.operators, self._chains = founder, operators, chains
        self.folder = founder.home.parent
        self.options = Options(traders=TRADERS, final_s=finality_s)
        self.dial_backs: dict[int, str] = {}
        """The report of `keeper doctor` for each operator that ran it."""

    async def deploy(self, tick_ms: int = TICK_MS) -> Cluster:
        """Write and edit the plan, and deploy it."""
        await self.founder.run(NEW)
        plan = self.folder / "mine.toml"
        plan.write_text(self._chains.complete_plan(plan.read_text(), WAIT_S, tick_ms))
        await self.founder.run(DEPLOY)
        spec = network.load(self.folder / "mine.json")
        chains = {anvil.chain: anvil for anvil in self._chains.anvils}
        return Cluster(
            self.folder, chains, spec, Parameters.decode(spec.parameters), self._chains.wallets
        )

    async def prepare(self, operator: Operator) -> None:
        """Make an operator's home, and fund its one account on each chain."""
        shutil.copy(self.folder / "mine.json", operator.home.parent)
        ports = ("--p2p-port", str(operator.p2p_port), "--http-port", str(operator.http_port))
        line = INIT if operator.index else INIT_FIRST
        init_output = json.loads(await operator.run(line, *ports, "--quick-keys", "--json"))
        operator.address = init_output["address"]
        with (operator.home / "keeper.toml").open("a") as file:
            file.write(STEADY if operator.index < MEMBERS else OUTBID)
        for other in self.operators if not operator.index else ():
            other.variables["PEER"] = init_output["bootstrap"]
        for anvil in self._chains.anvils:
            await give_gas(anvil.rpc, anvil.chain, bytes.fromhex(operator.address[2:]), 10 * 10**18)

    async def check(self, operator: Operator) -> None:
        """Run `keeper doctor`, and record whether peers can connect to the keeper (dial back)."""
        findings = json.loads(await operator.run(DOCTOR, "--json"))
        self.dial_backs[operator.index] = next(
            f["grade"] for f in findings if f["check"] == "dial_back"
        )

    async def found(self, cluster: Cluster, announce: Announce) -> int:
        """Run the first committee until its first seal, and return the number of commands typed."""
        first, *others = members = self.operators[:MEMBERS]
        announce("four operators create homes, post bonds and start their keepers")
        await self.prepare(first)
        await first.launch(JOIN)
        await _run_concurrently(others, self.prepare)
        await _run_concurrently(others, lambda operator: operator.launch(JOIN))
        cluster.keepers += members
        await cluster.wait(
            "the first key", _waiting_for("registration"), self.options.timeout_s(120)
        )
        announce("the founder checks the ceremony's record and registers the key")
        shutil.copy(first.home / "keys" / "recovery-1.bin", self.folder)
        await self.founder.run(FOUND, answer=b"y\n")
        await cluster.wait("a sealed view", all_sealed, self.options.timeout_s(60))
        await _run_concurrently(others, self.check)
        return sum(len(operator.command_lines) for operator in (self.founder, *members))


async def _run_concurrently(
    operators: Sequence[Operator], work: Callable[[Operator], Awaitable[None]]
) -> None:
    async with trio.open_nursery() as nursery:
        for operator in operators:
            nursery.start_soon(work, operator)


def _waiting_for(code: str) -> Callable[[KeeperStatuses], bool]:
    # A keeper's `waits` list its pending conditions, such as its admission as a member.
    return lambda seen: all(
        any(wait["code"] == code for wait in value["waits"]) for value in seen.values()
    )


@asynccontextmanager
async def prepared(
    folder: Path,
    cache: Path,
    hosts: Hosts,
    client: ChainClient = ChainClient.ANVIL,
    finality_s: int = 0,
) -> AsyncIterator[FoundingScenario]:
    """Run two chains without a network, and yield operators that have typed nothing yet."""
    async with run_chains(
        folder, cache, hosts.chains, client=client, finality_s=finality_s
    ) as chains:
        operators, listed = [], list[str]()
        for at, machine in enumerate((*hosts.machines, Machine())):
            home = folder / ("founder" if at > MEMBERS else f"operator-{at}") / "home"
            home.parent.mkdir()
            chains.write_keys(home.parent)
            variables = chains.variables | {"HOST": machine.address, "BOND": str(BOND)}
            if at <= MEMBERS:
                key = os.urandom(32)
                write_key(home.parent / "operator.key", key)
                listed.append("0x" + address_of(key).hex())
            else:
                variables["MEMBERS"] = ",".join(listed[:MEMBERS])
            ports = free_port(), free_port()
            operators.append(
                Operator(
                    at,
                    home,
                    *ports,
                    guard=chains.register_child,  # stops the operator's processes with the devnet
                    machine=machine,
                    variables=variables,
                )
            )
        try:
            yield FoundingScenario(operators[-1], operators[:-1], chains, finality_s)
        finally:
            with trio.CancelScope(shield=True):
                await _run_concurrently(operators, Operator.stop)


async def run(
    folder: Path,
    cache: Path,
    announce: Announce,
    hosts: Hosts | None = None,
    *,
    client: ChainClient = ChainClient.ANVIL,
    finality_s: int = 0,
    tick_ms: int = TICK_MS,
) -> dict[str, Any]:
    """Play the scenario and return its report."""
    async with prepared(folder, cache, hosts or Hosts(), client, finality_s) as scenario:
        options = scenario.options
        announce("the founder writes the plan and deploys it")
        cluster = await scenario.deploy(tick_ms)
        report: dict[str, Any] = {}
        async with publishing_prices(cluster) as (feeds, _):
            report["founding_commands"] = await scenario.found(cluster, announce)
            *members, fifth = scenario.operators
            announce("a fifth keeper joins, which the members have not approved")
            await scenario.prepare(fifth)
            await fifth.launch(JOIN)
            price = feeds.prices[MARKET]
            margin_ppm = cluster.parameters.margin.market_of[symbol(MARKET)].credit_ppm
            leveraged = [
                make_trader(cluster, at, 3_000 * USD, USED_MARGIN_PPM * PPM // margin_ppm, price)
                for at in range(TRADERS)
            ]
            traders = TraderActions(cluster, leveraged)
            await take_positions(cluster, traders, traders, options, announce)
            await cluster.wait(
                "the fifth bond", _waiting_for("admission"), options.timeout_s(60), [fifth]
            )
            await scenario.check(fifth)
            report["further_falls"] = await _fall_until_awarded(feeds, fifth, options, announce)
            report |= await _earnings(members, fifth, options, announce)
            report |= await _handover(cluster, members, fifth, options, announce)
        report["dial_back"] = {str(at): grade for at, grade in sorted(scenario.dial_backs.items())}
    checks = {
        "founding took at most 14 commands": report["founding_commands"] <= 14,
        "the keeper without a seat executed an award": report["unseated_awards"] > 0,
        "every member was paid": report["members_paid"] == MEMBERS,
        "the fifth keeper replaced the member that left": report["replaced"],
    }
    return verdict(checks) | report


async def _executed_awards(operator: Operator) -> int:
    line = r'^keeper_awards_executed_total\{rank="0",status="succeeded"\} (\d+)'
    return sum(map(int, re.findall(line, await operator.page("/metrics"), re.MULTILINE)))


async def _fall_until_awarded(
    feeds: Feeds, fifth: Operator, options: Options, announce: Announce
) -> int:
    """Lower the price until the fifth keeper has executed an award; return the further falls."""
    award = "an award of the keeper without a seat"
    awards = partial(_executed_awards, fifth)
    announce(f"{MARKET} falls by 12 %")
    await feeds.move(MARKET, -120_000)
    for further_falls in range(FURTHER_FALLS):
        with suppress(LocalError):
            await until(award, awards, options.timeout_s(30))
            return further_falls
        announce(f"the keeper without a seat has no award yet, so {MARKET} falls further")
        await feeds.move(MARKET, -FURTHER_FALL_PPM)
    await until(award, awards, options.timeout_s(30))
    return FURTHER_FALLS


async def _earnings(
    members: list[Operator], fifth: Operator, options: Options, announce: Announce
) -> dict[str, Any]:
    """Wait until the winning bids are paid out as rewards."""

    async def income(operator: Operator, row: str) -> int:
        flow = json.loads(await operator.page("/overview"))["money"]["flow"]
        return sum(line["uusd"] for line in flow if line["what"] == row)

    async def paid() -> bool:
        rewarded = await income(fifth, "Rewards for executed awards")  # only bids fund this
        return bool(rewarded) and all(
            [await income(operator, "Member rewards") for operator in members]
        )

    announce("the keeper without a seat has liquidated; the pools are filled and paid out")
    await until("a payout to every member and to the winner", paid, options.timeout_s(120))
    rewards = [await income(operator, "Member rewards") for operator in members]
    status = await fifth.status() or {}
    is_unseated = status.get("phase") == "follower"
    return {
        "unseated_awards": await _executed_awards(fifth) if is_unseated else 0,
        "unseated_bids": status.get("bids"),
        "unseated_bids_uncertified": status.get("bids_uncertified"),
        "members_paid": sum(reward > 0 for reward in rewards),
        "member_rewards_uusd": sum(rewards),
        "member_refunds_uusd": sum([await income(operator, "Gas refunds") for operator in members]),
    }


async def _handover(
    cluster: Cluster, members: list[Operator], fifth: Operator, options: Options, announce: Announce
) -> dict[str, Any]:
    """Let members approve the fifth keeper, and one leave; wait until the next committee seals."""
    announce("a quorum approves the fifth keeper, and a member leaves")
    leaver, next_ = members[1], [members[0], *members[2:], fifth]
    await leaver.run(LEAVE)
    # Approvals count at once, so an earlier quorum would add a seat instead of passing one on.
    await cluster.wait("a final leave", _waiting_for("unbonding"), options.timeout_s(60), [leaver])
    for member in next_[:-1]:
        member.variables["NEWCOMER"] = fifth.address
        await member.run(APPROVE)
    await cluster.wait("the timelock", _waiting_for("timelock"), options.timeout_s(180), [fifth])
    await fifth.run(STATUS)

    # `began` is the previous epoch's last view.
    def sealing(seen: KeeperStatuses) -> bool:
        return all(
            (status["phase"], status.get("epoch")) == ("member", 2)
            and status["sealed_view"] > status["began"]
            for status in seen.values()
        )

    seen = await cluster.wait(
        "a seal of the next committee", sealing, options.timeout_s(120), list(next_)
    )
    left = await leaver.status() or {}
    sizes = {status["members"] for status in seen.values()}
    relayed = sum(peer["relayed"] for status in seen.values() for peer in status["peers"])
    return {
        "replaced": sizes == {MEMBERS} and left.get("phase") != "member",
        "relayed_links": relayed,
    }
