"""The actions of an owner who does not wait, and of feeds that freeze or end."""

import json
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING

import trio

from keeper.chain.evm.codec import to_hex
from keeper.common.amounts import format_units
from keeper.common.errors import FlowkeeperError
from keeper.common.units import PPM, ChainId, symbol
from keeper.contracts import encode_call
from tests.support.trader_lives.owner import Attempt
from tests.support.trader_lives.watcher import Reading
from tests.support.trader_lives.world import (
    BUSY_ROUND_S,
    FINAL_S,
    MARKET,
    QUIET_ROUND_S,
    SECOND_MARKET,
    STRANGER,
    TICK_S,
    VENUES,
)
from tests.support.virtual_devnet.commands import keeper
from tests.support.virtual_devnet.planned import DAY_S, HOUR_S, write_private

if TYPE_CHECKING:
    from tests.support.trader_lives.life import Life

Order = tuple[ChainId, str, str, str]
"""The venue, the market, the side and the size of the page's form."""
HASTE_S = 24
"""The longest time between two orders in a row. Without exchanges, a fill takes a minute."""
WAIT_S = 180
"""Keepers act within this time."""
RETIRED_S = 3 * DAY_S + HOUR_S
MAX_STEPS = 40


class Untidy:
    """Further actions of a life, with random numbers of their own."""

    def __init__(self, life: Life) -> None:
        self._life, self._world, self._owner = life, life.world, life.owner
        self._checker = life.checker
        self.random = random.Random(f"untidy {life.start.seed}")

    def actions(self) -> Sequence[Callable[[], Awaitable[None]]]:
        """Return all of them."""
        return self.rush, self.move, self.freeze, self.retire, self.touch, self.waver

    # ------------------------------------------------------------------ orders that overlap

    async def rush(self) -> None:
        """Send several orders in two markets, and then a close, without awaiting any fill."""
        checker, venue = self._checker, self.random.choice(VENUES)
        await self._life.settle()
        free = (await checker.sealed()).get("free_collateral_uusd", 0) / PPM
        sides = {name: self._side(venue, name) for name in (MARKET, SECOND_MARKET)}
        markets = self.random.choices(list(sides), k=self.random.randint(2, 4))
        size, *sizes = (f"${max(1, free * self.random.uniform(0.1, 0.6)):.2f}" for _ in range(5))
        orders = [(venue, at, sides[at], one) for at, one in zip(markets, sizes, strict=False)]
        await self.in_a_row(orders, at_once=self.random.random() < 0.3)
        market = self.random.choice(markets)
        last = self.random.choice(("addition", "addition", "close", "reverse", "half"))
        if last == "reverse":
            await self._reverse(venue, market)
        elif last == "half" and checker.position(venue, market):
            await self._halve_behind((venue, market, sides[market], size))
        elif checker.position(venue, market):
            first = (sides[market], size) if last == "addition" else ("close", "50%")
            await self._close_behind((venue, market, *first))

    def _side(self, venue: ChainId, market: str) -> str:
        held = self._checker.position(venue, market) or self.random.choice((1, -1))
        return "long" if held > 0 else "short"

    async def _press(self, order: Order, confirmed: Callable[[], None] = lambda: None) -> Attempt:
        fields = dict(zip(("chain", "market", "side", "size"), order, strict=True))
        attempt = await self._owner.press("trade", confirmed, **fields)
        self._checker.check_end(attempt)
        return attempt

    async def in_a_row(self, orders: Sequence[Order], *, at_once: bool = False) -> int:
        """Confirm openings at a steady price, and return the µUSD that cancelled ones have cost.

        Each is confirmed once the venue has the last one, or `at_once` even before that.
        """
        checker, attempts = self._checker, list[Attempt]()
        before, lost = checker.sizes(), checker.lost_fees()

        async def press(order: Order) -> None:
            attempts.append(await self._press(order))

        async with self._life.trading(), trio.open_nursery() as nursery:
            for order in orders:
                if at_once:
                    nursery.start_soon(press, order)
                else:
                    await self._start(nursery, order, attempts)
                await trio.sleep(self.random.uniform(2, HASTE_S))
        lost = checker.lost_fees() - lost
        checker.require(not lost, "Safety", f"orders in a row have lost ${lost / PPM:,.2f} in fees")
        for one in attempts:
            if one.preview and one.state == "completed":
                place = one.preview["chain"], one.preview["market"]
                before[place] = before.get(place, 0) + one.preview["size"]
        evidence = f"the completed orders give {before}, but the venues hold {checker.sizes()}"
        checker.require(before == checker.sizes(), "Safety", evidence)
        return lost

    async def _start(self, nursery: trio.Nursery, order: Order, attempts: list[Attempt]) -> None:
        """Confirm an order, and return once its venue has it or its command has ended."""
        orders, is_over = self._checker.orders(), trio.Event()

        async def press() -> None:
            attempts.append(await self._press(order))
            is_over.set()

        nursery.start_soon(press)
        while self._checker.orders() == orders and not is_over.is_set():  # noqa: ASYNC110
            await trio.sleep(TICK_S / 2)

    async def _confirm(self, nursery: trio.Nursery, order: Order) -> None:
        """Confirm an order, and return once its command runs or has ended."""
        is_running = trio.Event()

        async def press() -> None:
            await self._press(order, is_running.set)
            is_running.set()

        nursery.start_soon(press)
        await is_running.wait()

    async def _close_behind(self, order: Order) -> None:
        """Close a whole position while an order for it is pending, or is not even sent."""
        checker, (venue, market, _, _) = self._checker, order
        async with self._life.trading(), trio.open_nursery() as nursery:
            if order[2] != "close" and self.random.random() < 0.7:
                await self._confirm(nursery, order)
            else:
                await self._start(nursery, order, [])
            close = await self._press((venue, market, "close", "100%"))
        checker.check_effect(close, not checker.position(venue, market))

    async def _halve_behind(self, order: Order) -> None:
        """Close half of a position in the moment in which the venue gets an addition to it."""
        checker, (venue, market, _, _), attempts = self._checker, order, list[Attempt]()
        held = abs(checker.position(venue, market))
        async with self._life.trading(), trio.open_nursery() as nursery:
            await self._start(nursery, order, attempts)
            close = await self._press((venue, market, "close", "50%"))
        (addition,) = attempts
        if addition.preview and addition.state == "completed":
            half = (held + abs(addition.preview["size"])) / 2
            checker.check_effect(close, abs(abs(checker.position(venue, market)) - half) <= 1)

    async def _reverse(self, venue: ChainId, market: str) -> None:
        """Reverse a position while the price of ether falls or rises by 1.7 % a minute."""
        checker = self._checker
        if not (held := checker.position(venue, market)):
            return
        step = 0.9967 if held > 0 else 1.0033

        async def move() -> None:
            for _ in range(12):
                await trio.sleep(12)
                self._world.move_price(step)

        async with self._life.trading(), trio.open_nursery() as nursery:
            nursery.start_soon(move)
            attempt = await self._press((venue, market, "reverse", "100%"))
        size = checker.position(venue, market)
        checker.check_effect(attempt, size == -held)
        is_told = size or "no position" in attempt.reason
        checker.require(is_told, "Truth", f"the owner holds nothing, but reads: {attempt}")

    # ------------------------------------------------------------------ a flow

    async def move(self) -> None:
        """Move a position to the other venue by a flow, and mostly close it meanwhile."""
        checker = self._checker
        if len(held := await self._life.some_position()) != 1:
            return
        await self._make_room(held)
        (venue,) = held
        (other,) = set(VENUES) - {venue}
        if not (size := int(checker.position(venue) / 2)):
            return
        try:
            await self._lock_flow(venue, other, size)
        except FlowkeeperError as error:
            checker.note(f"the flow is refused: {error}")
            return
        texts: list[object] = [(await self._owner.show())["warnings"]]
        if self.random.random() < 0.7:
            close = await self._life.trade(venue, "close", "100%")
            if close.intent and close.state == "completed":
                texts = [
                    close.intent.cautions,
                    close.reason,
                    (await self._owner.show())["warnings"],
                ]
        await self._world.skip()
        await self._until(lambda: checker.position(other) and not checker.has_order())
        checker.require(checker.position(other) == size, "Recovery", "the flow has not opened")
        is_told = all("flow" in str(text) for text in texts)
        checker.require(is_told, "Truth", f"a flow has opened a position, after {texts}")

    async def _make_room(self, held: Mapping[ChainId, int]) -> None:
        """Reduce a large position, so that the collateral also covers one at the other venue."""
        if (await self._life.settle() or 9) < 3 and len(held) == 1:
            await self._life.trade(min(held), "close", "70%")
            await self._life.settle()

    async def _lock_flow(self, venue: ChainId, other: ChainId, size: int) -> None:
        dollars = round(abs(size) / 10**8 * self._world.price / 4, 2)
        async with self._life.trading():
            await self._owner.use(lambda client: client.credit(f"{dollars:.2f}", chain=other))
        leg = {"payer": to_hex(self._owner.address), "market": MARKET, "amount": abs(size)}
        opening = {"chain": other, "opens": "long" if size > 0 else "short"}
        write_private("legs.json", json.dumps([leg | {"chain": venue}, leg | opening]))
        await keeper("trade flow draft legs.json --out flow.json --network net.json")
        await keeper("trade flow open flow.json --key owner.key --network net.json --force")

    async def _until(self, holds: Callable[[], object]) -> None:
        self._world.round_s = BUSY_ROUND_S
        with trio.move_on_after(WAIT_S):
            while not holds():  # noqa: ASYNC110  a chain has no event to wait for
                await trio.sleep(TICK_S)
        self._world.round_s = QUIET_ROUND_S

    # ------------------------------------------------------------------ feeds

    async def freeze(self) -> None:
        """Let the owner be liquidated at a venue whose feed has stopped, and the price return."""
        if len(held := await self._life.some_position()) != 1:
            return
        ((venue, size),) = held.items()
        if (await self._life.settle() or 0) > 3:
            await self._life.trade(venue, "long" if size > 0 else "short", "max")
        if (await self._life.settle() or 9) > 3:
            return
        price = self._world.price
        await self.liquidation_at_frozen_feed(venue)
        await self._life.check_borrowing_fee()
        await self._world.skip(HOUR_S, price / self._world.price)

    async def liquidation_at_frozen_feed(
        self, venue: ChainId, *, is_skipping: bool = True
    ) -> list[tuple[Reading, float]]:
        """Return the readings from the liquidation until it was final, each with its error."""
        checker, world = self._checker, self._world
        step = 0.988 if checker.position(venue) > 0 else 1.012
        before = checker.liquidations()
        world.frozen_feeds = {venue}
        for _ in range(MAX_STEPS):
            if (await checker.health() or 0) < 1 or checker.liquidations() > before:
                break
            world.move_price(step ** (3 if (await checker.health() or 0) > 1.8 else 1))
            await trio.sleep(2 * TICK_S)
        await self._until(lambda: checker.liquidations() > before)
        checker.note(f"{checker.liquidations() - before} liquidations at the frozen feed")
        self._life.watcher.is_eager = True
        for frozen in (world.frozen_feeds, ()):
            world.frozen_feeds = frozen
            for _ in range(4):
                world.publish()
                await trio.sleep(BUSY_ROUND_S)
        if is_skipping:
            await world.skip()
        else:
            await trio.sleep(FINAL_S)
        self._life.watcher.is_eager = False
        health = await checker.health()
        return await self._life.watcher.compare_final(health) if health else []

    async def retire(self) -> None:
        """Stop a venue's feed for days, until its positions are wound down."""
        checker, world = self._checker, self._world
        if not (held := await self._life.some_position()):
            return
        await self._life.settle()
        venue = self.random.choice(sorted(held))
        world.frozen_feeds = {venue}
        await world.skip(RETIRED_S, self.random.uniform(0.98, 1.02))
        opening = await self._press((venue, MARKET, self._side(venue, MARKET), "$100"))
        checker.require(opening.state != "completed", "Safety", f"a stale price: {opening}")
        if checker.position(venue):  # anyone may call, if members have not
            call = encode_call("Perps", "wind_down", self._owner.account, symbol(MARKET))
            world.chains[venue].send(STRANGER, world.contract(venue, "Perps"), call)
        await trio.sleep(6 * TICK_S)
        checker.require(not checker.position(venue), "Recovery", "a retired feed locks a position")
        world.frozen_feeds = ()
        await world.skip(HOUR_S)
        await self._life.settle()

    async def touch(self) -> None:
        """Give a hedge triggers on both sides, at a level that only one feed reaches."""
        if self._life.triggers.are_supported:
            await self._make_room(await self._life.some_position())
            await self._life.hedge()
            await self._life.triggers.touch(self._checker.positions())

    # ------------------------------------------------------------------ second thoughts

    async def _await_collection(self) -> None:
        """Let keepers collect the owner's losses. One that ether pays raises the health."""
        for _ in range(3):
            sealed = await self._checker.sealed()
            results = (leg for leg in sealed["legs"] if leg["kind"] == "perp" and not leg["size"])
            if -sum(min(0, leg["quote_uusd"]) for leg in results) < sealed["equity_uusd"] / 1_000:
                return
            await self._world.skip()

    async def _withdraw_as_shown(self) -> None:
        """Require the health that `show` has promised while a withdrawal was open."""
        checker, owner, watcher = self._checker, self._owner, self._life.watcher
        if not await self._life.settle():
            return
        await self._await_collection()
        row = max((await owner.show())["balances"], key=lambda one: one["withdrawable"])
        chain, token = row["chain"], row["token"]
        amount = format_units(row["withdrawable"] // 5, row["decimals"])
        watcher.begin_request()
        try:
            await owner.use(lambda one: one.withdraw(amount, token, chain=chain, wait=False))
            promised = (await owner.show())["health_after_requests_ppm"]
            await self._world.skip()
            await self._until(lambda: checker.balance(chain, token) < row["deposited"])
            await self._world.skip()
        except FlowkeeperError as error:
            checker.note(f"the withdrawal: {error}")
            return
        finally:
            watcher.open_requests -= 1
        is_paid = checker.balance(chain, token) <= row["deposited"] - row["withdrawable"] // 5
        if is_paid and (health := await self._life.settle()):
            checker.note(f"a withdrawal of {amount} {token} has left a health of {health:.3f}")
            checker.compare_health("health_after_requests_ppm", promised, health)

    async def waver(self) -> None:
        """Order with a limit that fails, and take back a withdrawal and an exit."""
        checker, world, owner = self._checker, self._world, self._owner
        for venue, size in list(checker.positions().items())[:1]:
            fields = {"market": MARKET, "chain": venue, "side": "close", "size": "50%"}
            async with self._life.trading():  # a stopped market waits for a round
                attempt = await owner.press("trade", **fields, slippage="0.01")  # below the spread
            checker.check_effect(attempt, checker.position(venue) != size)
        await self._life.finish_requests()
        await self._withdraw_as_shown()
        for chain, token in [one for one in checker.places() if checker.balance(*one)][:1]:
            paid = checker.withdrawn(chain, token)
            try:
                await owner.use(lambda one: one.withdraw("0.02", token, chain=chain, wait=False))  # noqa: B023
                await owner.use(lambda one: one.cancel_withdrawal(token, chain=chain))  # noqa: B023
            except FlowkeeperError as error:
                checker.note(f"the withdrawal: {error}")
                continue
            checker.check_end(await owner.press("exit"))
            await world.skip()  # keepers challenge the exit of an account with a position
            checker.check_end(await owner.press("exit", step="cancel"))
            is_kept = checker.withdrawn(chain, token) == paid
            checker.require(is_kept, "Safety", "a cancelled withdrawal was paid")
            await world.skip()
