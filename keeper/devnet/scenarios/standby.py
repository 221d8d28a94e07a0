"""Scenario: owners lock funds and go offline, and the network's keepers protect their Aave loans.

    five owners lock ─▶ one cancels, and gets the rest back
    the price falls ─▶ the keeper on duty rescues the first loan, and is repaid from the lock
    the next keeper on duty is killed, the price falls ─▶ another keeper rescues the second loan
    all keepers withdraw their funds, the price falls ─▶ the third owner receives a penalty
    every member is stopped, the price falls ─▶ a keeper without a bond rescues the fourth loan
    15 days pass ─▶ the owners take their locks back without the committee

Owners and operators act through commands. The scenario controls only the chains, the feed, the
faucet and the processes directly, and reads its results from the chains.
"""

import json
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import trio
from eth_utils.address import to_checksum_address

from keeper.chain.concurrent import gather
from keeper.common.errors import ConfigError
from keeper.common.formulas.standby import owner_share
from keeper.contracts import standby
from keeper.contracts.records.bonds import SLASHED_TOPIC
from keeper.contracts.records.events import unsigned
from keeper.devnet import launch, playground
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import Cluster, KeeperProcess
from keeper.devnet.contract_harness import MAX_UINT
from keeper.devnet.faucet_amounts import FAUCET_TOKENS
from keeper.devnet.feeds import Feeds, publishing_prices
from keeper.devnet.launch import Announce
from keeper.devnet.operators import Operator
from keeper.devnet.protocols.lending import MARKET
from keeper.devnet.protocols.loans import Lending
from keeper.devnet.results import ChainLog, read_events, verdict
from keeper.devnet.scenarios.liquidation import all_sealed, until
from keeper.settings.keys import address_of
from keeper.settings.network import ChainSpec
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address

FIRST, SECOND, THIRD, FOURTH, CANCELLED, TWIN = (
    f"{name}.key" for name in ("first", "second", "third", "fourth", "cancelled", "unguarded")
)
LOANS = {
    FIRST: 1_140_000,
    SECOND: 1_175_000,
    THIRD: 1_210_000,
    FOURTH: 1_245_000,
    CANCELLED: 1_600_000,
    TWIN: 1_140_000,
}
"""The health factor by the owner's key file. Each fall takes one more loan below 1.12."""
FALL_PPM, LAST_FALL_PPM = -30_000, -60_000
MIN_KEEPERS = 4
"""The committee must survive the loss of one member."""
LOCK = "keeper guard standby lock 8000 --for 7d"


@dataclass(frozen=True, slots=True)
class OrderOnDuty:
    """A locked order, with the keeper that was on duty when `lock` returned, and its bond."""

    id: bytes
    owner: str
    amount: int
    keeper: KeeperProcess
    bond_wei: int
    has_rebate: bool


def _operator(keeper: KeeperProcess) -> bytes:
    assert keeper.keys is not None
    return address_of(keeper.keys.operator)


def _payee(keeper: KeeperProcess) -> bytes:
    """Return the account that holds a keeper's inventory, and that a lock repays."""
    assert keeper.keys is not None
    return role_address(keeper.keys.operator, SenderRole.SETTLEMENT)


def _can_bid(statuses: Mapping[int, dict[str, Any]]) -> bool:
    """Return whether every keeper has a sealed view, and has approved its inventory."""
    return all_sealed(statuses) and all(
        any(row["available_uusd"] for row in status["standby"]["inventory"])
        for status in statuses.values()
    )


class StandbyScenario:
    """The scenario's steps. `checks` collects each assertion and whether it holds."""

    def __init__(self, cluster: Cluster, lending: Lending, feeds: Feeds, announce: Announce):
        self.cluster, self.lending, self.feeds, self.announce = cluster, lending, feeds, announce
        self.hub, self.chain = cluster.contracts[:2]
        state = {"XDG_STATE_HOME": str(cluster.folder / "clients")}
        self.shell = Operator(0, cluster.folder / "commands", 0, 0, environment=state)
        self.outsider = KeeperProcess(
            len(cluster.keepers), cluster.folder / "outsider", free_port(), free_port(),
            guard=cluster.guard,
        )  # fmt: skip
        self.orders: dict[str, OrderOnDuty] = {}
        self.returned: dict[str, int] = {}
        self.checks: dict[str, bool] = {}

    async def as_owner(self, name: str, line: str, *more: str) -> Any:
        """Run an owner's command, and return its JSON."""
        options = ("--network", "network.json", "--key", name, "--json")
        return json.loads(await self.shell.run(line, *more, *options))

    async def give_inventory(self, keepers: Sequence[KeeperProcess]) -> None:
        """Mint USDC to keepers on the loans' chain only."""
        calls = [
            call
            for keeper in keepers
            for call in playground.mint_calls(self.chain, _payee(keeper), playground.FILLER_TOKENS)
        ]
        await self.cluster.wallets[self.chain.id].send(*calls)

    async def lock(self, name: str) -> None:
        """Lock an owner's funds, and wait until a keeper is on duty."""
        row = await self.as_owner(name, LOCK, "--venue", self.lending.venue, "--timeout", "3m")
        duty, keepers = row["duties"][0], self.cluster.keepers
        keeper = next(one for one in keepers if "0x" + _operator(one).hex() == duty["keeper"])
        self.orders[name] = OrderOnDuty(
            bytes.fromhex(row["id"][2:]), to_checksum_address(row["terms"]["owner"]),
            row["balance"]["remaining"], keeper, duty["bond_wei"],
            duty["premium"] < row["terms"]["premium"],
        )  # fmt: skip

    async def release(self, name: str, command: str) -> None:
        """Cancel an order or escape from it."""
        row = await self.as_owner(name, f"keeper guard standby {command} --timeout 3m")
        self.returned[name] = row["returned"]

    async def logs(self, spec: ChainSpec, contract: str, topic: bytes) -> list[ChainLog]:
        """Return a contract's events of one kind."""
        return (await read_events(self.cluster.chains[spec.id].rpc, spec)).events(contract, topic)

    async def totals(self, spec: ChainSpec, topic: bytes, name: str) -> dict[bytes, int]:
        """Return each payee's total for an order's fills, from `Filled` or from `Claimed`."""
        logs = await self.logs(spec, "Standby", topic)
        order = self.orders[name].id
        return {log.topics[2][12:]: unsigned(log.data, 0) for log in logs if log.topics[1] == order}

    async def rescuers(self, name: str) -> set[bytes]:
        """Wait until a loan is rescued, and return the payees of its fills."""
        fills = partial(self.totals, self.chain, standby.FILLED_TOPIC, name)
        await until(f"the rescue of {name}", fills, 60)
        return set(await fills())

    async def wait_until_repaid(self, name: str) -> None:
        """Wait until the lock has paid every fill with its fee."""

        async def repaid() -> bool:
            fills = await self.totals(self.chain, standby.FILLED_TOPIC, name)
            return (
                fills.items() <= (await self.totals(self.hub, standby.CLAIMED_TOPIC, name)).items()
            )

        await until(f"the claim for {name}", repaid, 90)

    async def rescue_on_duty(self) -> None:
        """Let the keeper on duty rescue the first loan."""
        self.announce("the price falls: the keeper on duty rescues the first loan")
        await self.feeds.move(MARKET, FALL_PPM)
        on_duty = {_payee(self.orders[FIRST].keeper)}
        self.checks["the keeper on duty rescued the first loan"] = (
            await self.rescuers(FIRST) == on_duty
        )

    async def rescue_by_another(self) -> None:
        """Kill the keeper on duty for the second loan, and let another rescue it."""
        self.announce("the keeper on duty for the second loan is killed, and the price falls")
        killed = self.orders[SECOND].keeper
        killed.kill()
        await killed.stop()
        await self.feeds.move(MARKET, FALL_PPM)
        self.checks["another keeper rescued the second loan"] = _payee(killed) not in (
            await self.rescuers(SECOND)
        )

    async def miss(self) -> int:
        """Leave the third loan without a funded keeper; return the wei that its owner claims."""
        self.announce("all keepers withdraw their funds, and the price falls")
        line = f"keeper wallet withdraw --account guard --token USDC --chain {self.chain.id} --yes"
        receiver = self.lending.aave.harness.deployer
        running = [keeper for keeper in self.cluster.keepers if keeper.process is not None]
        await gather(
            [partial(self.shell.run, line, receiver, "--home", str(one.home)) for one in running]
        )
        await self.feeds.move(MARKET, FALL_PPM)
        await self.start_outsider(running[0])
        slashed = partial(self.logs, self.hub, "Bonds", SLASHED_TOPIC)
        await until("the penalty", slashed, 150)
        order = self.orders[THIRD]
        claimed = (await self.as_owner(THIRD, "keeper guard standby claim"))["claimed_wei"]
        self.checks["the third owner received its part of the penalty"] = (
            claimed == owner_share(order.bond_wei) > 0
        )
        self.checks["only the keeper on duty for the third loan was slashed"] = [
            (log.topics[1][12:], unsigned(log.data, 0)) for log in await slashed()
        ] == [(_operator(order.keeper), order.bond_wei)]
        return int(claimed)

    async def start_outsider(self, peer: KeeperProcess) -> None:
        """Start a keeper that has gas, but no bond and no inventory yet."""
        launch.make_home(self.cluster, self.outsider, (launch.bootstrap_multiaddr(peer),))
        await launch.fund(self.cluster, [self.outsider])
        await self.outsider.start()

    async def rescue_without_committee(self) -> None:
        """Stop every member, and let the keeper without a bond rescue the fourth loan."""
        running = [keeper for keeper in self.cluster.keepers if keeper.process is not None]
        members = await self.cluster.wait("the members' views", all_sealed, 60, running)
        view = min(status["final_view"] for status in members.values())
        await self.cluster.wait(  # it fills only from locks that its newest view has reached
            f"view {view} at the other keeper",
            lambda seen: all(status.get("final_view", 0) >= view for status in seen.values()),
            60,
            [self.outsider],
        )
        self.announce("every member is stopped, and the price falls")
        await gather([keeper.stop for keeper in self.cluster.keepers])
        await self.give_inventory([self.outsider])
        await self.feeds.move(MARKET, LAST_FALL_PPM)
        self.checks["a keeper without a bond rescued the fourth loan"] = await self.rescuers(
            FOURTH
        ) == {_payee(self.outsider)}
        await self.rescuers(THIRD)

    async def liquidated(self, name: str) -> bool:
        """Let a liquidator take a loan if its health factor is below 1; return whether it did."""
        aave, usdc, owner = self.lending.aave, self.lending.usdc, self.lending.owners[name]
        if await aave.health(owner) >= 10**18:
            return False
        liquidator = aave.harness.accounts[1]
        await usdc.tx("mint", liquidator, FAUCET_TOKENS * 10**6, sender=liquidator)
        await usdc.tx("approve", aave.pool.address, MAX_UINT, sender=liquidator)
        arguments = self.lending.weth.address, usdc.address, owner, MAX_UINT, False
        await aave.pool.tx("liquidationCall", *arguments, sender=liquidator)
        return True

    async def is_conserved(self, claims: Sequence[ChainLog]) -> bool:
        """Return whether every locked token is now with its owner or with a payee."""
        by_pair = {log.topics[1:3]: unsigned(log.data, 0) + unsigned(log.data, 1) for log in claims}
        paid, earned = Counter[bytes](), Counter[bytes]()
        for (order, payee), total in by_pair.items():
            paid[order] += total
            earned[payee[12:]] += total
        start = FAUCET_TOKENS * 10**6
        expected = {order.owner: start - paid[order.id] for order in self.orders.values()}
        expected |= {to_checksum_address(payee): total for payee, total in earned.items()}
        expected[to_checksum_address(self.hub.contract("Standby") or b"")] = 0
        balance = partial(self.lending.hub_usdc.call, "balanceOf")
        return all([await balance(who) == amount for who, amount in expected.items()]) and all(
            self.returned[name] + paid[order.id] == order.amount
            for name, order in self.orders.items()
        )

    async def report(self, liquidated: dict[str, bool], compensation_wei: int) -> dict[str, Any]:
        """Read the results from the chains."""
        claims = await self.logs(self.hub, "Standby", standby.CLAIMED_TOPIC)
        fills = await self.logs(self.chain, "Standby", standby.FILLED_TOPIC)
        report = {
            "orders": len(self.orders),
            "rebated": sum(order.has_rebate for order in self.orders.values()),
            "rescued": len({log.topics[1] for log in fills}),
            "guarded_liquidated": sum(liquidated[name] for name in self.orders),
            "unguarded_liquidated": int(liquidated[TWIN]),
            "claims_paid": len({log.topics[1:3] for log in claims if unsigned(log.data, 0)}),
            "penalties_paid": len(await self.logs(self.hub, "Bonds", SLASHED_TOPIC)),
            "compensation_wei": compensation_wei,
            "returned_on_cancel_uusd": self.returned[CANCELLED],
            "escaped": len(self.returned) - 1,
            "conserved": await self.is_conserved(claims),
        }
        checks = self.checks | {
            "no guarded loan was liquidated": not report["guarded_liquidated"],
            "the loan without an order was liquidated": liquidated[TWIN],
            "both rescuers were repaid": report["claims_paid"] == 2,
            "the cancelled order cost less than a day's premium": (
                self.orders[CANCELLED].amount - self.returned[CANCELLED] < 10**6
            ),
            "conserved": report["conserved"],
        }
        return verdict(checks) | report


async def run(cluster: Cluster, announce: Announce) -> dict[str, Any]:
    """Play the scenario on a cluster with the `LOANS`, and return its report.

    Raises:
        ConfigError: the cluster has too few keepers.
    """
    if len(cluster.keepers) < MIN_KEEPERS:
        raise ConfigError(f"this scenario needs at least {MIN_KEEPERS} keepers", where="--keepers")
    assert cluster.lending is not None
    owners = [name for name in LOANS if name != TWIN]
    async with publishing_prices(cluster) as (feeds, _):
        scenario = StandbyScenario(cluster, cluster.lending, feeds, announce)
        try:
            await scenario.give_inventory(cluster.keepers)
            await cluster.wait("keepers that can bid", _can_bid, 60)
            announce("five owners lock funds, and keepers bid for the duties")
            await gather([partial(scenario.lock, name) for name in owners])
            announce("one owner cancels; the others are offline from now on")
            async with trio.open_nursery() as nursery:
                nursery.start_soon(scenario.release, CANCELLED, "cancel")
                await scenario.rescue_on_duty()
            await scenario.rescue_by_another()
            compensation_wei = await scenario.miss()
            await gather([partial(scenario.wait_until_repaid, name) for name in (FIRST, SECOND)])
            await scenario.rescue_without_committee()
        finally:
            await scenario.outsider.stop()
    liquidated = {name: await scenario.liquidated(name) for name in LOANS}
    announce("15 days pass, and the owners take their locks back without the committee")
    await scenario.shell.run("keeper devnet advance --by 15d --dir .")
    await gather(
        [partial(scenario.release, name, "escape") for name in owners if name != CANCELLED]
    )
    return await scenario.report(liquidated, compensation_wei)
