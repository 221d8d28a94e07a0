"""Let whole members fire a crowd's triggers, on virtual time, and print the results as JSON.

One of four members is down throughout. The traders are margin accounts of Multicall3, each with a
stop loss and a take profit, and they do nothing once these are set. Their credits are written into
the venue's storage, because keepers would grant only about 50 in a view. All cases share that
state: each has its own group of stops, at a lower price than the one before.

The argument is the number of triggers. Run this module as its own process.
"""

from scripts.benches._trader_waits import Journey, play  # isort: skip  (it replaces the clocks)

import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from statistics import mean
from typing import Any
from unittest.mock import patch

import trio

from keeper.chain import rpc
from keeper.chain.evm.codec import to_hex
from keeper.chain.index.audit import PERPS_HOLDINGS
from keeper.chain.storage import vyper_slot
from keeper.common.chains.facts import FACTS, GWEI
from keeper.common.units import ChainId, symbol
from keeper.contracts import encode_call, triggers
from keeper.contracts.quotes import QUOTE_S
from keeper.contracts.records import perps
from keeper.contracts.records.events import signed, unsigned
from keeper.contracts.triggers import Side, Trigger
from keeper.devnet import launch
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.crowd import BLOCK_GAS, CROWD_OWNER, send_for_crowd
from keeper.devnet.scenarios.liquidation import all_sealed
from keeper.network.deploy.contract_calls import transaction
from keeper.network.duties.due_calls.orders import FILL_GAS
from keeper.network.duties.quotes.sender import VOTE_GAS, VOTES_GAS
from keeper.transactions.calls import BatchCall
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address
from tests.support.chains.finality_steps import ETHEREUM_STEPS
from tests.support.faults import clock
from tests.support.faults.chain import ChainRules
from tests.support.resource_usage import progress
from tests.support.scenarios.clusters import kill_all, start_all
from tests.support.virtual_devnet.keepers import running_home
from tests.support.virtual_devnet.planned import ADMIN, BLOCK_S, FOUNDER, HUB, PRICE_USD, USD, VENUE

MEMBERS = 4
E8 = 10**8
MARKET = symbol("ETH-USD")
PERPS_CREDITS = PERPS_HOLDINGS + 1
CASES = ("offline", "restart", "reorg", "spike", "wrong round")
STEP_USD = 15
"""The distance between two cases' stops. It is within the band in which one round fires."""
REACHED_SHARE = 50
"""A case reaches one of this many triggers: 200 of 10,000."""
SMALLEST_USD = 300
LARGEST_USD = 9_000
"""The longs together then stay below the open interest that four minimum bonds allow."""
LONE_STOPS = 8
POOL_USD = 20_000_000
ROUND_S = 10
RPC_WINDOW_S = 180
TIMEOUT_S = 240
SPIKE_WEI = 22 * GWEI
"""The cap allows a fill from about $5,000."""
FLOOD_WEI = 2 * GWEI
"""The cap allows every close of the flood, so that only the budget limits the members."""
FLOOD_S = 200
FLOOD_SIZE = E8 // 10_000
"""A close of $0.30, which pays less than the fill fee."""


@dataclass(frozen=True, slots=True)
class Holder:
    """A trader of the crowd. Its position is a long unless `dollars` is negative."""

    index: int
    account: bytes
    dollars: int
    stop_e8: int

    @property
    def size(self) -> int:
        """The signed size of its position."""
        return self.dollars * E8 // PRICE_USD


class Stops(Journey):
    """See the module."""

    has_exchanges = True
    triggers = 10_000

    def rules_of(self, chain: ChainId) -> ChainRules:
        rules, rollup = super().rules_of(chain), FACTS[10]  # its blocks take 2 s
        return (
            rules if chain == HUB else replace(rules, calm_fee=rollup.calm_fee, tip=rollup.calm_tip)
        )

    def _make_crowd(self) -> None:
        holders: list[Holder] = []

        def group(sizes: Iterable[int], stops_e8: Iterable[int]) -> list[Holder]:
            first = len(holders)
            for dollars, stop_e8 in zip(sizes, stops_e8, strict=False):
                account = self.cluster.spec.account(CROWD_OWNER, len(holders))
                holders.append(Holder(len(holders), account, dollars, stop_e8))
            return holders[first:]

        count = self.triggers // REACHED_SHARE
        sizes = [SMALLEST_USD + (LARGEST_USD - SMALLEST_USD) * at // count for at in range(count)]
        levels = [(PRICE_USD - STEP_USD * (at + 1)) * E8 for at in range(len(CASES))]
        self.groups = {
            case: group(sizes, [level] * count) for case, level in zip(CASES, levels, strict=True)
        }
        cents = [PRICE_USD * E8 - 10**6 * (at + 1) for at in range(LONE_STOPS)]
        self.lone = group([1_000] * LONE_STOPS, cents)
        self.closing = group([1_000] * LONE_STOPS, [E8] * LONE_STOPS)
        (self.in_flood,) = group([1_000], [levels[3] - E8])
        rest = self.triggers // 2 - len(holders)
        self.idle = group([SMALLEST_USD * (-1) ** at for at in range(rest)], [E8] * rest)
        self.holders = holders

    async def fund(self) -> None:
        """Fund the pool."""
        await self.donate(self.pool, POOL_USD)

    async def measure(self) -> dict[str, Any]:
        """Return the figures of all cases."""
        cluster = self.cluster
        self.venue = self.contract(VENUE, "Perps")
        self.chain = self.chains[VENUE]
        self.price_e8 = PRICE_USD * E8
        self.round_s = ROUND_S
        self.members = cluster.keepers[:-1]
        self.wallet = BatchSender(self.anvils[VENUE].rpc, VENUE, self.anvils[VENUE].key(FOUNDER))
        self.ordered: dict[bytes, list[tuple[int, int, bool]]] = {}
        """Account → (number, block, whether a trigger placed it) of its orders."""
        self.filled: dict[tuple[bytes, int], tuple[int, int]] = {}
        """(account, number) → (block, traded size)."""
        self._make_crowd()
        await launch.stop_keepers(cluster)
        await self._open_positions()
        seen: dict[str, Any] = {"calls_without": await self._idle_calls()}
        # A member polls faster while the price is near a trigger, so those are set last.
        far = [*self.closing, *self.idle]
        near = [holder for holder in self.holders if holder.stop_e8 != E8]
        for name, holders in (("calls_with", far), ("calls_near", near)):
            await launch.stop_keepers(cluster)
            await self._as_crowd(data for holder in holders for data in self._setting(holder))
            seen[name] = await self._idle_calls()
        duty = await self._duty(0)
        seen["watched"] = duty["triggers"] * duty["watching"]
        self.first_block = self.chain.head
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._publish_rounds)
            for case in (
                self._lone_stops,
                self._offline,
                self._restart,
                self._reorg,
                self._spike,
                self._flood,
                self._wrong_round,
            ):
                seen |= (figures := await case())
                progress(f"{figures}")
            nursery.cancel_scope.cancel()
        return seen

    # the shared state

    async def _idle_calls(self) -> float:
        """Start the members once all is final, and return the RPC calls of one in a window."""
        await trio.sleep(ETHEREUM_STEPS.final_at(clock.now() + BLOCK_S) + 1 - clock.now())
        began = clock.now()
        await start_all(self.members)
        await self.cluster.wait("a sealed view", all_sealed, 120, self.members)
        await trio.sleep(max(0, began + 60 - clock.now()))
        calls = Counter[str]()
        frame = rpc.frame

        def counted(number: int, method: str, params: Sequence[Any]) -> Any:
            calls[method] += running_home() is not None
            return frame(number, method, params)

        with patch.object(rpc, "frame", counted):
            await trio.sleep(RPC_WINDOW_S * min(1, self.triggers / 2_000))
        progress(f"idle calls: {dict(+calls)}")
        return calls.total() / len(self.members)

    async def _open_positions(self) -> None:
        """Give each holder collateral of half its position, and let it open."""
        for chain in self.chains.values():
            chain.anvil("evm_setBlockGasLimit", hex(BLOCK_GAS))
        token = self.tokens["USDC"]
        hub, vault = self.wallets[HUB], self.cluster.spec.chain(HUB).vault
        amounts = [abs(holder.dollars) * USD // 2 for holder in self.holders]
        await hub.send(transaction("DevToken", token, "mint", CROWD_OWNER, sum(amounts)))
        approve = BatchCall(token, encode_call("DevToken", "approve", vault, sum(amounts)))
        deposits = (
            BatchCall(vault, encode_call("Vault", "deposit", index, token, amount))
            for index, amount in enumerate(amounts)
        )
        await send_for_crowd(hub, [approve, *deposits])
        self._write_credits(self.holders)
        pool = self.pool
        for start in range(0, len(self.holders), 2_000):
            holders = self.holders[start : start + 2_000]
            await self._as_crowd(map(self._opening, holders))
            await trio.sleep(QUOTE_S + 2 * BLOCK_S)  # no member runs, so the feed gives the price
            await self.report_price(PRICE_USD)
            await self._as_crowd(encode_call("Perps", "fill", it.account, pool) for it in holders)
        progress(f"{len(self.holders):,} positions are open")

    def _write_credits(self, holders: Sequence[Holder]) -> None:
        """Write credits that expire before the members return."""
        for holder in holders:
            word = (abs(holder.dollars) * USD // 2) << 120 | (int(clock.now()) + 600) << 16
            slot = hex(vyper_slot(PERPS_CREDITS, holder.account))
            self.chain.anvil("anvil_setStorageAt", to_hex(self.venue), slot, f"0x{word:064x}")

    def _opening(self, holder: Holder) -> bytes:
        return triggers.order_call(holder.index, MARKET, holder.size, False, 0)

    def _setting(self, holder: Holder) -> list[bytes]:
        both = Trigger(0, Side.BELOW, holder.stop_e8), Trigger(0, Side.ABOVE, 2 * PRICE_USD * E8)
        return [triggers.set_call(holder.index, trigger) for trigger in both]

    def _closing(self, holder: Holder, size: int = 0) -> bytes:
        return triggers.order_call(holder.index, MARKET, size or abs(holder.size), True, 0)

    async def _as_crowd(self, calls: Iterable[bytes]) -> None:
        await send_for_crowd(self.wallet, [BatchCall(self.venue, data) for data in calls])

    # the chain

    async def _publish_rounds(self) -> None:
        while True:
            self._set_price(self.price_e8)
            await trio.sleep(self.round_s)

    def _set_price(self, price_e8: int, *, is_true: bool = True) -> None:
        """Publish a round in the next block."""
        self.price_e8 = price_e8
        if is_true:
            self.books["ETH"] = price_e8
        self.chain.send(self.owner(ADMIN), self.feeds["ETH"], self._round())

    def _round(self) -> bytes:
        return encode_call("DevFeed", "set_answer", self.price_e8)

    def _read_orders(self) -> None:
        """Read the orders and fills of the present case."""
        topics = [[to_hex(perps.ORDERED_TOPIC), to_hex(perps.FILLED_TOPIC)]]
        query = {"fromBlock": hex(self.first_block), "address": to_hex(self.venue)}
        self.ordered.clear()
        self.filled.clear()
        for log in self.chain.call("eth_getLogs", query | {"topics": topics}):
            topic, account, data = (bytes.fromhex(it[2:]) for it in (*log["topics"], log["data"]))
            number, block = unsigned(data, 0), int(log["blockNumber"], 16)
            if topic == perps.FILLED_TOPIC:
                self.filled[account, number] = block, signed(data, 2)
            else:
                is_fired = triggers.ordering_side(data) is not None
                self.ordered.setdefault(account, []).append((number, block, is_fired))

    def _firings(self, holder: Holder) -> list[int]:
        return [number for number, _, fired in self.ordered.get(holder.account, ()) if fired]

    def _stop_fills(self, holder: Holder) -> list[int]:
        """Return the blocks in which a trigger's order has traded."""
        ends = (self.filled.get((holder.account, number)) for number in self._firings(holder))
        return [end[0] for end in ends if end and end[1]]

    def _once(self, holders: Sequence[Holder]) -> int:
        return sum(len(self._firings(it)) == len(self._stop_fills(it)) == 1 for it in holders)

    async def _until(self, holds: Callable[[], bool], seconds: float = TIMEOUT_S) -> float:
        """Return the time until a condition on the orders holds, or the timeout."""
        began = clock.now()
        self._read_orders()
        while not holds() and clock.now() - began < seconds:
            await trio.sleep(BLOCK_S)
            self._read_orders()
        return clock.now() - began

    async def _duty(self, member: int) -> dict[str, Any]:
        status = await self.members[member].status() or {}
        return dict(status["triggers"][0])

    # the cases

    async def _reach(
        self, case: str, incident: Callable[[], Awaitable[None]] | None = None
    ) -> dict[str, Any]:
        """Reach a group's stops, and let an incident follow once a quarter of them is fired."""
        group, began = self.groups[case], clock.now()
        self._set_price(group[0].stop_e8)
        if incident is not None:
            await self._until(lambda: 4 * sum(map(bool, map(self._firings, group))) >= len(group))
            await incident()
        await self._until(lambda: all(map(self._stop_fills, group)))
        return {case: [self._once(group), len(group), clock.now() - began]}

    async def _lone_stops(self) -> dict[str, Any]:
        """Reach single stops, each just after an ordinary close, at a round in every block."""
        self.round_s = BLOCK_S
        deciding = []
        for holder, other in zip(self.lone, self.closing, strict=True):
            await self._as_crowd([self._closing(other)])
            self._set_price(holder.stop_e8)
            deciding.append(self.chain.head + 1)
            await trio.sleep(5)  # another phase of the members' polls
        await self._until(lambda: all(map(self._stop_fills, self.lone)))
        await self._until(lambda: all((it.account, 2) in self.filled for it in self.closing))
        self.round_s = ROUND_S
        close = mean(
            self.filled[it.account, 2][0] - self.ordered[it.account][0][1] for it in self.closing
        )
        stops = [self._stop_fills(it)[0] - at for it, at in zip(self.lone, deciding, strict=True)]
        return {"close_s": BLOCK_S * close, "lone_s": [BLOCK_S * (it - close) for it in stops]}

    async def _offline(self) -> dict[str, Any]:
        self.first_block = self.chain.head
        return await self._reach("offline")

    async def _restart(self) -> dict[str, Any]:
        async def restart() -> None:
            await kill_all(self.members)
            await start_all(self.members)

        self.first_block = self.chain.head
        return await self._reach("restart", restart)

    async def _reorg(self) -> dict[str, Any]:
        async def reorganise() -> None:
            """Revert the deciding round and the firings. The feed then reaches the stops again."""
            age_s = clock.now() - self.chain.blocks[self.first_block].at_ms / 1000
            self.chain.reorganize(age_s - 0.001, without=to_hex(self._round()))
            await trio.lowlevel.checkpoint()

        self.first_block = self.chain.head
        return await self._reach("reorg", reorganise)

    async def _spike(self) -> dict[str, Any]:
        group = self.groups["spike"]
        self.chain.set_fee(SPIKE_WEI)
        await trio.sleep(2 * BLOCK_S)
        self.first_block = self.chain.head
        self._set_price(group[0].stop_e8)
        # A fill's gas limit is a quarter above its gas, which varies with the accounts.
        limit_usd = (
            1.5 * (FILL_GAS + VOTES_GAS + MEMBERS * VOTE_GAS) * SPIKE_WEI * PRICE_USD / 10**18
        )
        allowed = [it for it in group if triggers.gas_cap_uusd(it.dollars * USD) >= limit_usd * USD]
        await self._until(lambda: all(map(self._stop_fills, allowed)))
        during, held = self._once(allowed), (await self._duty(0))["held"]
        above = sum(
            uusd > sum(triggers.gas_cap_uusd(it.dollars * USD) for it in served)
            for _, served, uusd in self._members_calls(group)
        )
        self.chain.set_fee(self.chain.rules.calm_fee)
        seen = await self._reach("spike")
        return seen | {"in_spike": [during, len(allowed)], "held": held, "above_cap": above}

    async def _flood(self) -> dict[str, Any]:
        """Let every idle holder place a close that pays too little for its gas."""
        self.chain.set_fee(FLOOD_WEI)
        await trio.sleep(BLOCK_S)
        self.first_block = self.chain.head
        await self._as_crowd(self._closing(holder, FLOOD_SIZE) for holder in self.idle)
        began = clock.now()
        self._set_price(self.in_flood.stop_e8)
        stop_s = await self._until(lambda: bool(self._stop_fills(self.in_flood)))
        await trio.sleep(max(0, began + FLOOD_S - clock.now()))
        self._read_orders()
        spent = Counter[str]()
        for sender, served, uusd in self._members_calls([self.in_flood, *self.idle]):
            spent[sender] += uusd * (len(served) - (self.in_flood in served)) // len(served)
        left = [(await self._duty(at))["unpaid_budget_uusd"] for at in range(len(self.members))]
        self.chain.set_fee(self.chain.rules.calm_fee)
        return {
            "flood": len(self.idle),
            "flood_ended": len(self.filled) - 1,
            "flood_usd": max(spent.values()) / USD,
            "budget_left_usd": max(left) / USD,
            "stop_in_flood_s": stop_s,
        }

    async def _wrong_round(self) -> dict[str, Any]:
        """Publish one round 5 % too low, which stands for 40 s."""
        group, true_e8 = self.groups["wrong round"], self.price_e8
        self.round_s = 3_600
        await trio.sleep(ROUND_S)
        self.first_block = self.chain.head
        self._set_price(true_e8 * 95 // 100, is_true=False)
        await trio.sleep(40)
        reached = (await self._duty(0))["reached"]
        self._set_price(true_e8)
        await trio.sleep(12)
        self._read_orders()
        return {"at_wrong_round": [sum(map(bool, map(self._firings, group))), reached]}

    def _members_calls(self, holders: Sequence[Holder]) -> list[tuple[str, list[Holder], int]]:
        """Return the sender, holders and µUSD of each transaction that members sent in a case.

        Only those count that name one of some holders, even if they have reverted.
        """
        senders = {
            to_hex(role_address(keys.operator, SenderRole.SETTLEMENT))
            for member in self.members
            if (keys := member.keys)
        }
        calls = []
        for number in range(self.first_block, self.chain.head + 1):
            block = self.chain.call("eth_getBlockByNumber", hex(number), True)
            for sent in block["transactions"]:
                served = [it for it in holders if it.account.hex() in sent["input"]]
                if sent["from"] in senders and served:
                    receipt = self.chain.call("eth_getTransactionReceipt", sent["hash"])
                    wei = int(receipt["gasUsed"], 16) * int(receipt["effectiveGasPrice"], 16)
                    calls.append((sent["from"], served, wei * self.price_e8 // 10**20))
        return calls


if __name__ == "__main__":
    Stops.triggers = int(sys.argv[1])
    play(Stops, MEMBERS)
