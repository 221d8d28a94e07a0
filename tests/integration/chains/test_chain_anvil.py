"""The EVM chain adapter against anvil, also with endpoints that fail, stall, lag or lie."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
import trio
import trio.lowlevel

from keeper.chain.evm.client import EvmChain
from keeper.chain.finality import DepthFinality
from keeper.chain.port import Advance, BlockRef, Call, Header, Level, Retract, Stalled
from keeper.common.reasons import Reason
from keeper.common.timing.background import background_tasks
from keeper.common.units import ChainId
from keeper.devnet.chains import Anvil
from tests.support.anvil import chain_of, frozen
from tests.support.blocks import in_background, raises_fault
from tests.support.chains.chain_ports import CHAIN, Watcher
from tests.support.timeouts import fail_after

pytestmark = pytest.mark.anvil
BALANCE_READER = bytes.fromhex("ba" * 20)
"""A contract that returns the balance of the address it is called with."""
BALANCE_READER_CODE = "0x6000353160005260206000f3"
RICH = bytes.fromhex("11" * 20)
GENESIS = 1_800_000_000


async def test_reads_agree_with_the_chain(anvil_binary: Path) -> None:
    async with chain_of(anvil_binary) as anvil:
        for url in (anvil.url, f"ws://127.0.0.1:{anvil.port}"):
            chain = EvmChain(ChainId(31501), [url])
            async with in_background(chain.endpoints.run):
                with fail_after(10):
                    head = await chain.head()
                    assert head.ref.number == 1
                    assert await chain.block(head.ref.hash) == head
                    assert await chain.block(bytes(32)) is None
                    proof = await chain.proof(bytes(20), [0, 1], head)
                    assert proof.slots == ((0, 0), (1, 0))
                    assert await chain.logs([bytes(20)], head.ref) == ()
                    ran = await chain.simulate(Call(bytes(20)))
                    assert (ran.ok, ran.gas) == (True, 21000)
                    assert (await chain.head(Level.FINAL)).ref.number == 0
            await chain.aclose()


async def test_a_reorg_without_a_notification_is_detected(anvil_binary: Path) -> None:
    async with chain_of(anvil_binary, no_mining=True) as anvil, background_tasks() as nursery:
        chain = EvmChain(ChainId(31501), [anvil.url], DepthFinality(20), poll_s=0.02)
        watcher = Watcher()
        with fail_after(10):
            nursery.start_soon(chain.run, watcher.emit)
            await anvil.mine(9)
            await watcher.until_head(chain)
            snapshot = await anvil.rpc.call("evm_snapshot")
            await anvil.mine(3)
            await watcher.until_head(chain)
            assert await anvil.rpc.call("evm_revert", [snapshot])
            await watcher.until_head(chain)
        depths = [event.depth for event in watcher.events if isinstance(event, Retract)]
        assert depths == [1, 2, 3]


@pytest.mark.parametrize("kind", ["websocket", "ipc"])
async def test_a_subscription_wakes_the_tracker(
    anvil_binary: Path, tmp_path: Path, kind: str
) -> None:
    socket = f"{tmp_path}/anvil.ipc"
    async with chain_of(anvil_binary, no_mining=True, extra=("--ipc", socket)) as anvil:
        url = f"ws://127.0.0.1:{anvil.port}" if kind == "websocket" else socket
        chain = EvmChain(ChainId(31501), [url], DepthFinality(3), poll_s=60)
        watcher = Watcher()
        async with background_tasks() as nursery:
            nursery.start_soon(chain.run, watcher.emit)
            with fail_after(10):
                await watcher.until(Advance)
                while watcher.story[-1] != (await chain.head()).ref.hash or len(watcher.story) < 4:
                    await anvil.mine()
                    await watcher.until_head(chain)


@asynccontextmanager
async def twins(binary: Path, count: int) -> AsyncIterator[list[Anvil]]:
    async with AsyncExitStack() as stack:
        anvils = [
            await stack.enter_async_context(
                chain_of(binary, CHAIN, no_mining=True, timestamp=GENESIS)
            )
            for _ in range(count)
        ]
        for anvil in anvils:
            await anvil.rpc.call(
                "anvil_setCode", ["0x" + BALANCE_READER.hex(), BALANCE_READER_CODE]
            )
            await anvil.rpc.call("anvil_setBalance", ["0x" + RICH.hex(), hex(500)])
        await mine(anvils, 2)
        yield anvils


async def mine(anvils: list[Anvil], number: int) -> None:
    for anvil in anvils:
        await anvil.rpc.call("evm_setNextBlockTimestamp", [hex(GENESIS + number)])
        await anvil.mine()


@asynccontextmanager
async def chain_over(
    anvils: list[Anvil], quorum: int | None = None, attempt_s: float = 30.0
) -> AsyncIterator[EvmChain]:
    chain = EvmChain(
        CHAIN,
        [anvil.url for anvil in anvils],
        DepthFinality(1),
        quorum=quorum,
        poll_s=0.02,
        stall_s=0.3,
        attempt_s=attempt_s,
    )
    try:
        with fail_after(60):
            yield chain
    finally:
        await chain.aclose()


async def balance(chain: EvmChain, at: BlockRef) -> int:
    return int.from_bytes(await chain.call(BALANCE_READER, RICH.rjust(32, b"\0"), at), "big")


async def falsify_balance(anvil: Anvil) -> None:
    """Change a balance without a block: same header, other state."""
    await anvil.rpc.call("anvil_setBalance", ["0x" + RICH.hex(), hex(10**30)])


async def test_two_of_three_outvote_a_faulty_endpoint_and_are_not_blamed(
    anvil_binary: Path,
) -> None:
    async with twins(anvil_binary, 3) as anvils, chain_over(anvils, quorum=2) as chain:
        head = await chain.head()
        for byzantine in range(3):
            await falsify_balance(anvils[byzantine])
            answers = {await balance(chain, head.ref) for _ in range(5)}
            assert answers == {500}
            blamed = [index for index, health in enumerate(chain.endpoints.health) if health.lies]
            # The faulty endpoint is blamed only if it answers before the quorum is reached.
            assert set(blamed) <= {byzantine}
            for health in chain.endpoints.health:
                health.lies = 0
            await anvils[byzantine].rpc.call("anvil_setBalance", ["0x" + RICH.hex(), hex(500)])


async def test_a_state_proof_needs_no_quorum(anvil_binary: Path) -> None:
    async with twins(anvil_binary, 2) as anvils, chain_over(anvils, quorum=1) as chain:
        head = await chain.head()
        await falsify_balance(anvils[0])
        assert (await chain.proof(RICH, [], head)).balance == 500
        await falsify_balance(anvils[1])
        with raises_fault(Reason.BAD_PROOF):
            await chain.proof(RICH, [], head)


async def test_two_disagreeing_endpoints_give_no_quorum(anvil_binary: Path) -> None:
    async with twins(anvil_binary, 2) as anvils, chain_over(anvils) as chain:
        assert chain.endpoints.quorum == 2
        head = await chain.head()
        assert await balance(chain, head.ref) == 500
        await falsify_balance(anvils[1])
        with raises_fault(Reason.NO_QUORUM) as caught:
            await balance(chain, head.ref)
        assert "need 2" in str(caught.value)
        await chain.simulate(Call(RICH), head.ref)


async def until_number(chain: EvmChain, number: int) -> Header:
    """Poll until the head has this number, because a late endpoint is left out of a vote."""
    while (head := await chain.head()).ref.number != number:
        await trio.lowlevel.checkpoint()
    return head


async def test_heads_may_differ_but_not_the_agreed_block(anvil_binary: Path) -> None:
    async with twins(anvil_binary, 3) as anvils, chain_over(anvils, quorum=2) as chain:
        await mine(anvils[:1], 3)
        assert (await chain.head()).ref.number == 2
        await mine(anvils[1:2], 3)
        await until_number(chain, 3)
        await anvils[2].rpc.call("evm_setNextBlockTimestamp", [hex(GENESIS + 999)])
        await anvils[2].mine()
        head = await until_number(chain, 3)
        assert head.timestamp == GENESIS + 3


async def test_reads_survive_a_failed_or_stalled_endpoint(anvil_binary: Path) -> None:
    async with (
        twins(anvil_binary, 3) as anvils,
        chain_over(anvils, quorum=2, attempt_s=2.0) as chain,
        trio.open_nursery() as nursery,
    ):
        watcher = Watcher()
        nursery.start_soon(chain.run, watcher.emit)
        await watcher.until_head(chain)
        anvils[0].process.kill()
        await anvils[0].process.wait()
        head = await chain.head()
        assert await balance(chain, head.ref) == 500
        assert await chain.block(head.ref.hash) == head
        await mine(anvils[1:], 3)
        await watcher.until_head(chain)
        with frozen(anvils[1]):
            with raises_fault(Reason.NO_QUORUM):
                await chain.head()
            event = await watcher.until(Stalled)
            assert isinstance(event, Stalled)
        for health in chain.endpoints.health:
            health.open_until = 0.0
        await mine(anvils[1:], 4)
        await watcher.until_head(chain)
        nursery.cancel_scope.cancel()


async def test_a_slow_endpoint_is_hedged(anvil_binary: Path) -> None:
    async with (
        twins(anvil_binary, 2) as anvils,
        chain_over(anvils, quorum=1, attempt_s=600) as chain,
    ):
        head = await chain.head()
        first = chain.endpoints.ranked()[0]
        slow = next(a for a in anvils if a.url == first.rpc.name)
        with frozen(slow):
            assert await chain.block(head.ref.hash) == head, "long before the slow one fails"
