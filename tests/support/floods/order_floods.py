"""Time large openings beside thousands of small orders, with one of four members down."""

import sys
from collections.abc import Sequence
from typing import Any

import trio

from keeper.chain.evm.codec import to_hex
from keeper.chain.index.audit import PERPS_HOLDINGS
from keeper.chain.storage import vyper_slot
from keeper.contracts import triggers
from keeper.contracts.records.perps import FILLED_TOPIC
from keeper.contracts.triggers import Side, Trigger
from keeper.devnet import launch
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import Feeds
from keeper.devnet.scenarios.liquidation import all_sealed, until
from keeper.devnet.traders import GAS, USD, Trader, TraderActions
from keeper.network.deploy.creation import ORDER_DELAY_S
from keeper.transactions.calls import BatchCall
from tests.support.faults import clock
from tests.support.floods.accounts import MARKET, PRICE_E8, Accounts
from tests.support.floods.outsider import FIRST_FUNDED
from tests.support.floods.world import BLOCK_S
from tests.support.scenarios.clusters import start_all

ORDER_USD, SPLIT, DUST = 2_000_000, 1_000, 10_000
STOPS, STOP_USD, QUEUES, QUEUED_USD, PAID_LEAD_S = 2_000, 360, 1_000, 11, 6
"""Accounts with a reached stop, and with a small opening, shortly before a large opening."""
TIMEOUT_S = 240


class Orders:
    """Openings beside dust. Credits are written into the venue's storage, to save 250 views."""

    def __init__(self, cluster: Cluster, feeds: Feeds) -> None:
        self.cluster, self.feeds, self.accounts = cluster, feeds, Accounts(cluster)
        self.rpc = cluster.chains[self.accounts.venue].rpc
        self._next = FIRST_FUNDED

    async def crowd(self, count: int, dollars: int, life_s: int = 600) -> list[Trader]:
        """Return new accounts with the credit for a position of this size."""
        first, self._next = self._next, self._next + count
        crowd = [
            self.accounts.trader(at, dollars, 10**6, in_crowd=True)
            for at in range(first, self._next)
        ]
        credit = (dollars + 10) * USD << 120 | (int(clock.now()) + life_s) << 16
        slots = (hex(vyper_slot(PERPS_HOLDINGS + 1, it.account)) for it in crowd)
        venue, value = to_hex(self.accounts.perps), f"0x{credit:064x}"
        await self.rpc.batch([("anvil_setStorageAt", [venue, slot, value]) for slot in slots])
        return crowd

    async def _head(self) -> int:
        return int(await self.rpc.call("eth_blockNumber"), 16)

    async def _open_positions(self) -> tuple[list[Trader], list[Trader]]:
        """Let the outsider open and fill dust and small positions. Members would only watch."""
        accounts, pool = self.accounts, self.cluster.spec.account(self.accounts.perps)
        await launch.stop_keepers(self.cluster)
        dust, small = await self.crowd(DUST, 3), await self.crowd(STOPS, STOP_USD)
        crowd = *small, *dust
        await accounts.send_as_crowd(
            accounts.at_venue("order", it.index, MARKET, it.size, False, 0) for it in crowd
        )
        await trio.sleep(ORDER_DELAY_S + 8)
        await accounts.send_as_crowd(accounts.at_venue("fill", it.account, pool) for it in crowd)
        assert await accounts.size(dust[-1]), "the outsider has no positions"
        await start_all(self.cluster.keepers)
        await self.cluster.wait("a sealed view", all_sealed, 120)
        return dust, small

    async def _send_paid_flood(self, small: Sequence[Trader]) -> None:
        """Cause small calls that pay their fees: firings, and fills of openings."""
        accounts, size = self.accounts, QUEUED_USD * 10**8 // 3_000
        stop = Trigger(0, Side.BELOW, 2 * PRICE_E8)
        await accounts.send_as_crowd(
            BatchCall(accounts.perps, triggers.set_call(it.index, stop), gas=GAS) for it in small
        )
        crowd = await self.crowd(QUEUES, 4 * QUEUED_USD)
        await accounts.send_as_crowd(
            accounts.at_venue("order", it.index, MARKET, size, False, 0) for it in crowd
        )
        await trio.sleep(PAID_LEAD_S)

    async def _last_fill_s(self, owners: int, sign: int, dust: Sequence[Trader]) -> float:
        """Return the seconds from the block of some openings to that of their last fill."""
        accounts, crowd = self.accounts, await self.crowd(owners, ORDER_USD // owners)
        size = sign * ORDER_USD // owners * 10**8 // 3_000
        await accounts.send_as_crowd(  # the dust is older, and so has its price first
            accounts.at_venue("order", it.index, MARKET, 1, True, 0) for it in dust
        )
        await accounts.send_as_crowd(
            accounts.at_venue("order", it.index, MARKET, size, False, 0) for it in crowd
        )
        ordered, waiting = await self._head(), {to_hex(it.account) for it in crowd}
        last = filled = ordered
        while waiting and (await self._head() - ordered) * BLOCK_S < TIMEOUT_S:
            await trio.sleep(BLOCK_S)
            for log in await accounts.logs(FILLED_TOPIC, last + 1):
                last = int(log["blockNumber"], 16)
                if log["topics"][1] in waiting and int(log["data"][130:194], 16):  # it has traded
                    waiting.remove(log["topics"][1])
                    filled = last
        seconds = TIMEOUT_S if waiting else (filled - ordered) * BLOCK_S
        sys.stderr.write(f"{owners:,} openings beside {len(dust):,} dust orders: {seconds} s\n")
        return seconds

    async def fund_pool(self) -> None:
        """Wait until the venue takes openings."""
        cluster, actions = self.cluster, TraderActions(self.cluster, [])
        await actions.fund()
        await cluster.skip_finality()
        pool = cluster.spec.account(self.accounts.perps)

        async def has_credit() -> bool:
            return bool((await self.accounts.read("credit", pool))[0])

        await until("the pool's credit", has_credit, 120)

    async def measure(self) -> dict[str, Any]:
        """Return the waits of one opening alone and beside small orders, and of a split one."""
        await self.fund_pool()
        alone_s = await self._last_fill_s(1, 1, ())
        dust, small = await self._open_positions()
        await self.cluster.keepers[-1].stop()
        waits = {
            "alone_s": alone_s,
            "beside_s": await self._last_fill_s(1, -1, dust),
            "split_s": await self._last_fill_s(SPLIT, 1, dust),
        }
        await self._send_paid_flood(small)
        return waits | {"behind_paid_s": await self._last_fill_s(1, -1, dust)}


async def orders(cluster: Cluster, feeds: Feeds) -> dict[str, Any]:
    return await Orders(cluster, feeds).measure()
