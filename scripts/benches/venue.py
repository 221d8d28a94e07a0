"""Venues: what a view costs, what a liquidation costs and earns, on today's Aave v3 in anvil.

A round trip begins when a request is sent while none is under way; each is answered 50 ms late, so
that requests sent together overlap. The yardstick of gas is the way without `Close`: liquidation
and sale apart, own funds.
"""

import random
import time
from functools import partial
from pathlib import Path
from typing import Any, cast

import trio
from eth_utils.address import to_checksum_address

from keeper.common.units import PPM
from keeper.devnet.chains import ensure_anvil
from keeper.policy_runtime.venue.borrowers import FRESH
from scripts.benches._figure import at_least, at_most, figure
from tests.support.anvil import CACHE
from tests.support.crowd import Crowd, user_of
from tests.support.lending import ETHER, USD
from tests.support.venue_runner import Keeper, keeper_at

PEOPLE = 64
LATE_S = 0.05
EVERYBODY, DUST = 100_000, 2_000


async def borrowers(keeper: Keeper) -> list[bytes]:
    """Let 64 strangers borrow, all of them close to the edge."""
    made, found = keeper.made, []
    for number in range(PEOPLE):
        who = str(to_checksum_address((0xE0000 + number).to_bytes(20, "big")))
        await made.shop.anvil.rpc.call("anvil_setBalance", [who, hex(10 * ETHER)])
        await made.aave.borrow(who, made.weth, 10 * ETHER, made.usdc, (15_000 + 10 * number) * USD)
        found.append(bytes.fromhex(who[2:]))
    return found


async def trips(keeper: Keeper, users: list[bytes]) -> tuple[int, float]:
    """Return the round trips of a view, and its seconds beside the node."""
    venue, chain = await keeper.venue(), cast(Any, keeper.chain)
    ask, market = chain.calls, chain.fees
    under_way = rounds = 0

    async def view() -> float:
        head = await chain.head()
        began = time.perf_counter()
        shown = await venue.view(users, head)
        assert len(shown.accounts) == PEOPLE
        return time.perf_counter() - began

    async def late(work: Any, *args: Any) -> Any:
        nonlocal under_way, rounds
        rounds += under_way == 0
        under_way += 1
        try:
            await trio.sleep(LATE_S)
            return await work(*args)
        finally:
            under_way -= 1

    await view()  # ways to sell are found once
    quick = min([await view() for _ in range(5)])
    chain.calls, chain.fees = partial(late, ask), partial(late, market)
    await view()
    chain.calls, chain.fees = ask, market
    return rounds, quick


async def liquidation(keeper: Keeper, **section: Any) -> tuple[int, int, int]:
    """Return gas, and µUSD predicted and realised, of a whole liquidation at 60 gwei."""
    mine, receipts = keeper.steady(60), []

    async with keeper.desk(keeper.section(**section)) as desk:
        count = desk._count

        def told(begun: Any, done: Any) -> None:
            receipts.extend(done.receipts)
            count(begun, done)

        desk._count = told  # type: ignore[method-assign]
        desk.roster.add([(await somebody(keeper))], 0)
        await keeper.mine_until(lambda: bool(receipts), mine)
        return sum(one.gas_used for one in receipts), desk.predicted, desk.realised


async def somebody(keeper: Keeper) -> bytes:
    """Return an account of the local chain that is below one."""
    made, user = keeper.made, keeper.made.shop.people[2]
    if not await made.aave.data.call("getUserReserveData", made.usdc.address, user):
        raise ValueError("nobody owes anything")
    return bytes.fromhex(user[2:])


async def on_chain(binary: Path) -> None:
    """Measure what needs a chain."""
    async with keeper_at(binary, extra=("--auto-impersonate",)) as keeper:
        users = await borrowers(keeper)
        await keeper.made.fall(1_890)
        await keeper.helper()
        found, seconds = await trips(keeper, users)
        at_most(f"venue.view.{PEOPLE}.round_trips", found, "trips", 3)
        figure(f"venue.view.{PEOPLE}.beside_the_node", seconds * 1_000, "ms")
    gas = {}
    for name, has in (("one_call", True), ("two_steps", False)):
        async with keeper_at(binary) as keeper:
            made, shop = keeper.made, keeper.made.shop
            await made.aave.borrow(shop.people[2], made.weth, 10 * ETHER, made.usdc, 15_900 * USD)
            await made.usdc.tx("mint", shop.people[6], 20_000 * USD)
            await made.fall(1_890)
            if has:
                await keeper.helper()
            gas[name], predicted, realised = await liquidation(keeper)
            off = abs(realised - predicted) * 100 / predicted
            if has:
                at_most("venue.one_call.predicted_off", off, "%", 1.0)
            figure(f"venue.{name}.gas", gas[name], "gas")
    at_most("venue.one_call.gas_to_two_steps", gas["one_call"] / gas["two_steps"], "x", 1.2)


async def crowd() -> None:
    """Measure who is looked at among 100,000 borrowers when ether falls by a fifth at once."""
    chance = random.Random(3)
    people = [(990_000, 10**6)] * DUST
    people += [
        (chance.randrange(1_200_000, 4_000_000), chance.randrange(10**10, 10**13))
        for _ in range(EVERYBODY - DUST)
    ]
    made, blocks = Crowd(people), 0
    while blocks < EVERYBODY // FRESH:
        await made.block()
        blocks += 1
    figure("venue.crowd.known_after_a_start", blocks, "blocks")
    before = {user for user in map(user_of, range(EVERYBODY)) if made.health(user) > PPM}
    calls = made.calls_made
    began = time.process_time()
    await made.block()
    figure("venue.crowd.calls_of_a_quiet_block", made.calls_made - calls, "calls")
    quiet = time.process_time() - began
    made.fallen_ppm, calls = 800_000, made.calls_made
    fell = {user for user in before if made.health(user) < PPM}
    figure("venue.crowd.fell", len(fell), "people")
    began = time.process_time()
    await made.block()
    figure("venue.crowd.calls_of_the_crash", made.calls_made - calls, "calls")
    figure("venue.crowd.crash_to_quiet", (time.process_time() - began) / quiet, "x")
    seen = len(made.asked & fell) * 100 / len(fell)
    at_least("venue.crowd.seen_in_that_block", seen, "%", 100)


def main() -> None:
    """Print every figure."""
    trio.run(crowd)
    trio.run(on_chain, ensure_anvil(CACHE))


if __name__ == "__main__":
    main()
