"""Local forks of a network's chains, with controllable prices and no check of seals.

    chain ──fork──▶ anvil ─▶ feeds return the prices we set, the committee accepts every seal
                          ─▶ a keeper with gas and a bond

The real committee cannot sign for a drill, so the fork replaces its contract with one that accepts
everything. All other contracts are unchanged. Nothing is sent to the original chains.

A fork's clock moves only when the drill moves it, so a slow machine misses no award's window.
"""

from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.finality import DepthFinality
from keeper.chain.index.observation import SeenPrice
from keeper.chain.index.watcher import Watcher
from keeper.common.errors import LocalError
from keeper.common.units import ChainId
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import Anvil, AnvilSpec, ensure_anvil, run_anvil
from keeper.network.deploy.contract_calls import transaction
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.transactions.request import MIN_TIMESTAMP, deadline_passed

FUNDS_WEI = 10**26
BOND_WEI = 10**25
"""Exceeds the total locked by all awards that can be open at once."""
INDEX_S = 60.0


def constant_code(answer: int) -> str:
    """Return code that answers every call with one number: PUSH32 n, MSTORE, RETURN."""
    return f"0x7f{answer:064x}60005260206000f3"


def feed_code(price_e8: int) -> str:
    """Return the code of a price aggregator whose round is always fresh.

    selector == decimals()? ─▶ 8        else ─▶ (1, price, now, now, 1)
    """
    head = "60003560e01c63313ce56714" + "604f57"
    # EVM code: `head` jumps to `tail` for decimals(), and `body` returns the five words.
    words = "6001600052" + f"7f{price_e8:064x}602052" + "42604052" + "42606052" + "6001608052"
    body = words + "60a06000f3"
    tail = "5b6008600052" + "60206000f3"
    code = bytes.fromhex(head + body)
    return "0x" + head.replace("604f57", f"60{len(code):02x}57") + body + tail


@dataclass(frozen=True, slots=True)
class ChainFork:
    """One forked chain.

    The watcher indexes the contracts' events, with its own `watcher_client`. A client that
    follows a chain caches the head for as long as recent blocks took, and a fork's next block can
    come at any moment.
    """

    spec: ChainSpec
    anvil: Anvil
    chain: EvmChain
    watcher_client: EvmChain
    watcher: Watcher

    async def set_code(self, address: bytes, code: str) -> None:
        """Replace a contract."""
        await self.anvil.rpc.call("anvil_setCode", ["0x" + address.hex(), code])

    async def publish(self, prices: Mapping[bytes, int]) -> None:
        """Set the prices of these markets' feeds, from the next block on."""
        for feed in self.spec.feeds:
            if feed.market in prices:
                await self.set_code(feed.address, feed_code(prices[feed.market]))

    async def mine_to(self, moment: int) -> None:
        """Mine until the head has reached `moment`, which is a block number or a timestamp."""
        head = await self.chain.head()
        if deadline_passed(moment, head.ref.number, head.timestamp):
            return
        if moment < MIN_TIMESTAMP:
            await self.anvil.mine(moment - head.ref.number)
        else:
            await self.anvil.rpc.call("evm_setNextBlockTimestamp", [moment])
            await self.anvil.mine()

    async def wait_until_indexed(self) -> None:
        """Mine until all blocks so far are final, and wait until the watcher has indexed them."""
        head = (await self.chain.head()).ref.number
        await self.anvil.mine(self.spec.finality_depth + 1)
        self.watcher_client.poke()  # read the head now
        with trio.move_on_after(INDEX_S):
            while True:
                newest = self.watcher.index.newest
                if newest is not None and newest.number > head:
                    return
                await self.watcher.moved.wait()
        raise LocalError(
            f"the fork of chain {self.spec.id} was not read within {INDEX_S:g} s",
            where=self.watcher.last_error or self.anvil.url,
            remedy="check that the endpoint that was forked still answers",
        )


@dataclass(frozen=True, slots=True)
class ChainForks:
    """All chains of one network."""

    network: NetworkSpec
    by_chain: Mapping[ChainId, ChainFork]

    async def advance(self, min_time_s: int) -> None:
        """Set every chain's next timestamp to max(`min_time_s`, the latest head's time)."""
        times = [(await fork.chain.head()).timestamp for fork in self.by_chain.values()]
        for fork in self.by_chain.values():
            await fork.anvil.rpc.call("evm_setNextBlockTimestamp", [max(min_time_s, *times)])

    async def wait_until_indexed(self) -> None:
        """Wait until every chain's watcher has caught up."""
        async with trio.open_nursery() as nursery:
            for fork in self.by_chain.values():
                nursery.start_soon(fork.wait_until_indexed)

    async def prices(self) -> tuple[SeenPrice, ...]:
        """Return the prices of all feeds."""
        prices: list[SeenPrice] = []
        for fork in self.by_chain.values():
            await fork.watcher.refresh()
            prices += fork.watcher.prices
        return tuple(sorted(prices))

    async def publish(self, prices: Mapping[bytes, int]) -> None:
        """Set these prices on the feeds of every chain."""
        for fork in self.by_chain.values():
            await fork.publish(prices)

    async def fund_keeper(self, secret: bytes) -> None:
        """Give a keeper gas on every chain and a bond on the hub.

        Automatic mining is then turned off, so that the caller decides each block's content.
        """
        for fork in self.by_chain.values():
            wallet = BatchSender(fork.anvil.rpc, fork.spec.id, secret)
            address = "0x" + wallet.address.hex()
            await fork.anvil.rpc.call("anvil_setBalance", [address, hex(FUNDS_WEI)])
            await fork.anvil.mine()
        hub = self.by_chain[self.network.hub]
        wallet = BatchSender(hub.anvil.rpc, hub.spec.id, secret)
        # `Bonds.join` registers the keeper. Its admin address and its peer id are placeholders.
        join = ("Bonds", hub.spec.contract("Bonds"), "join", b"\x01" * 20, b"drill")
        await wallet.send(transaction(*join, value=BOND_WEI, gas=1_000_000))
        for fork in self.by_chain.values():
            await fork.anvil.rpc.call("evm_setAutomine", [False])


@asynccontextmanager
async def fork_network(
    network: NetworkSpec, endpoints: Mapping[ChainId, str], cache: Path
) -> AsyncIterator[ChainForks]:
    """Fork every chain of a network inside the context, and replace its committee contract."""
    binary = await trio.to_thread.run_sync(ensure_anvil, cache)
    forks: dict[ChainId, ChainFork] = {}
    async with AsyncExitStack() as stack:
        for spec in network.chains:
            local = AnvilSpec(
                spec.id,
                block_time_s=None,
                fork_of=endpoints[spec.id],
                extra=("--no-rate-limit",),
                manual_clock=True,
            )
            anvil = await stack.enter_async_context(run_anvil(binary, local))
            depth = DepthFinality(spec.finality_depth)
            chain, followed = (
                EvmChain(spec.id, [anvil.rpc], depth, poll_s=0.05, attempt_s=20) for _ in range(2)
            )
            stack.push_async_callback(chain.aclose)
            stack.push_async_callback(followed.aclose)
            fork = forks[spec.id] = ChainFork(spec, anvil, chain, followed, Watcher(spec, followed))
            committee = spec.contract("Committee")
            assert committee is not None, f"chain {spec.id} has no committee"
            await fork.set_code(committee, constant_code(1))
        async with trio.open_nursery() as nursery:
            for fork in forks.values():
                nursery.start_soon(fork.watcher.run)
            yield ChainForks(network, forks)
            nursery.cancel_scope.cancel()
