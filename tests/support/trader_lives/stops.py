"""An owner's stop losses and take profits, judged by the venues' events and not by the client."""

import random
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass

import trio

from keeper.chain.evm.codec import to_hex
from keeper.common.units import ChainId, symbol
from keeper.contracts.records.events import signed, unsigned
from keeper.contracts.records.perps import (
    FILLED_TOPIC,
    ORDERED_TOPIC,
    POSITION_TOPIC,
    TRIGGER_SET_TOPIC,
)
from tests.support.trader_lives.checker import Checker
from tests.support.trader_lives.owner import Attempt, Owner
from tests.support.trader_lives.world import (
    BUSY_ROUND_S,
    MARKET,
    QUIET_ROUND_S,
    TICK_S,
    VENUES,
    World,
)

TRIGGER_LIMIT = 2**59 - 4
"""The price limit of a trigger's order in Perps.vy. Its lowest bit is the side."""
FILL_S = 180
"""Two rounds, the order's delay, a third round and some blocks."""
SMALL_USD = 200
"""Members pay 0.5 % of a close for its gas, which must suffice for more at 2 gwei."""
Slots = dict[tuple[ChainId, int], int]
"""The price of each trigger in 10**-8 USD, by venue and side. Side 1 fires at or above it."""


@dataclass(frozen=True, slots=True)
class TriggerFill:
    """The fill of a trigger's order. `is_own` means that it was set for the position it closed."""

    venue: ChainId
    transaction: str
    kind: str
    is_own: bool


class Stops:
    """Sets triggers through the page's forms. `trade` confirms an order as `Life.trade` does."""

    def __init__(
        self,
        world: World,
        owner: Owner,
        checker: Checker,
        seed: int,
        trade: Callable[[ChainId, str, str], Awaitable[Attempt]],
    ) -> None:
        self._world = world
        self._owner = owner
        self._checker = checker
        self._trade = trade
        self.random = random.Random(f"stops {seed}")
        self.are_supported = world.spec.contracts_on(VENUES[0]).has_triggers

    def distant(self, side: str) -> dict[str, str]:
        """Return the fields with which some openings set triggers that no life's price reaches."""
        if not self.are_supported or side == "close" or self.random.random() < 0.5:
            return {}
        sign = 1 if side == "long" else -1
        return {"stop": self._away(-0.3 * sign), "take": self._away(0.3 * sign)}

    async def run(self, held: Mapping[ChainId, int]) -> None:
        """Set, change and remove triggers, go offline, and let the price reach one of them."""
        checker = self._checker
        venue = self.random.choice(sorted(held))
        sign = 1 if held[venue] > 0 else -1
        wrong = await self._press(venue, stop=self._away(0.01 * sign))
        remedy = "must be" if self.are_supported else "protect --stop"
        checker.require(wrong.state == "refused" and remedy in wrong.reason, "Advice", str(wrong))
        if not self.are_supported:
            return
        await self._press(venue, stop=self._away(-0.03 * sign), take=self._away(0.03 * sign))
        kind, other = self.random.choice((("stop", "take"),) * 2 + (("take", "stop"),))
        direction = -sign if kind == "stop" else sign
        changes = {kind: self._away(0.008 * direction), other: self.random.choice(("", "none"))}
        if (await self._press(venue, **changes)).state != "completed":
            return
        await self._check_shown()
        await self._cross(direction)
        await self._check_closed()
        await self._open_later_position(venue, sign, abs(held[venue]))

    async def touch(self, held: Mapping[ChainId, int]) -> None:
        """Set a level on both sides of a hedge, and let the price turn between the two feeds."""
        world, checker = self._world, self._checker
        if len(held) < len(VENUES) or min(held.values()) * max(held.values()) > 0:
            return
        venue, direction = self.random.choice(VENUES), self.random.choice((1, -1))
        kind = "take" if direction * held[venue] > 0 else "stop"
        for one in VENUES:  # a trigger at another price would stay
            await self._press(one, stop="none", take="none")
        price, level = world.price, self._away(0.01 * direction)
        attempt = await self._press(venue, **{kind: level})
        if not attempt.intent or attempt.state != "completed":
            return
        middle = sum(world.ether_feeds[one].answer(price) for one in VENUES) / len(VENUES)
        world.move_price(float(level) / middle)
        world.round_s = BUSY_ROUND_S
        await trio.sleep(FILL_S * 2 / 3)
        world.move_price(price / world.price)
        await trio.sleep(FILL_S / 3)
        world.round_s = QUIET_ROUND_S
        left = checker.positions()
        checker.note(f"the price has touched {level}, and {left} is left of {held}")
        if len(left) == 1:
            cautions, warnings = attempt.intent.cautions, (await self._owner.show())["warnings"]
            is_cautioned = any("CAN CLOSE ALONE" in text for text in cautions)
            checker.require(is_cautioned, "Truth", f"one side closed alone, after {cautions}")
            is_told = any(text.startswith("UNHEDGED") for text in warnings)
            checker.require(is_told, "Truth", f"one side closed alone, and show says {warnings}")
        await self.check_fills()
        for one in left:
            await self._press(one, stop="none", take="none")

    def _away(self, share: float) -> str:
        return f"{self._world.price * (1 + share):.2f}"

    async def _press(self, venue: ChainId, **prices: str) -> Attempt:
        fields = {"market": MARKET, "chain": venue, "both_sides": "on", **prices}
        attempt = await self._owner.press("stops", **fields)
        self._checker.check_end(attempt)
        self.require_set(attempt, venue, prices)
        return attempt

    def require_set(self, attempt: Attempt, venue: ChainId, prices: Mapping[str, str]) -> None:
        """Require that a completed request has left the venue with these triggers."""
        if not prices or attempt.state != "completed":
            return
        is_long = self._checker.position(venue) > 0
        wanted = {
            (venue, int(is_long == (kind == "take"))): 0 if text == "none" else _e8(text)
            for kind, text in prices.items()
            if text
        }
        stored = self._stored()
        is_set = all(stored.get(slot, 0) == price for slot, price in wanted.items())
        self._checker.require(is_set, "Safety", f"the venue has the triggers {stored}: {attempt}")

    def _stored(self) -> Slots:
        slot = 2 * self._world.setting.has_second_market  # a venue sorts its markets
        prices = {
            (venue, side): self._world.chains[venue].read_signed(
                self._contract(venue), "triggers(bytes32,uint256)", self._owner.account, slot + side
            )
            % 2**64
            for venue in VENUES
            for side in (0, 1)
        }
        return {slot: price for slot, price in prices.items() if price}

    def _contract(self, venue: ChainId) -> bytes:
        return self._world.spec.chain(venue).contract("Perps") or b""

    async def _check_shown(self) -> None:
        """Require that `show` has the venues' triggers, watched by keepers only if one runs."""
        shown = await self._owner.show()
        rows = [row for position in shown["positions"] for row in position["triggers"]]
        listed = {(row["chain"], int(row["is_above"])): row["price_e8"] for row in rows}
        self._checker.require(listed == self._stored(), "Truth", f"show lists the stops {rows}")
        watcher = "keepers" if self._world.member.process else "unconfirmed"
        is_true = all(row["watcher"] == watcher or _is_left(row["problem"]) for row in rows)
        self._checker.require(is_true, "Truth", f"the watcher is not {watcher!r}: {rows}")

    async def _cross(self, direction: int) -> None:
        """Move the price by 1 %, in one round or in two, and sometimes while no keeper runs."""
        world = self._world
        if is_down := self.random.random() < 0.4:
            await world.member.stop()
            await self._check_shown()
        rounds = self.random.choice((1, 2))
        self._checker.note(f"the price reaches a trigger in {rounds} rounds")
        for _ in range(rounds):
            world.move_price(1 + 0.01 * direction / rounds)
            await trio.sleep(BUSY_ROUND_S)
        await trio.sleep(BUSY_ROUND_S if world.setting.feeds else 0)  # the slowest feed follows
        world.round_s = BUSY_ROUND_S
        if is_down:
            await trio.sleep(3 * BUSY_ROUND_S)
            warnings = (await self._owner.show())["warnings"]
            is_told = any("is reached" in text or _is_left(text) for text in warnings)
            self._checker.require(is_told, "Truth", f"a reached stop waits, but {warnings}")
            await world.member.start()
        with trio.move_on_after(FILL_S):
            while self._reached():  # noqa: ASYNC110  a chain has no event to wait for
                await trio.sleep(TICK_S)
        world.round_s = QUIET_ROUND_S

    def _reached(self) -> list[ChainId]:
        """Return the venues with a trigger that the price has reached."""
        prices = {at: _e8(f"{answer:.2f}") for at, answer in self._world.answers.items()}
        return [
            venue
            for (venue, side), limit in self._stored().items()
            if (prices[venue] >= limit if side else prices[venue] <= limit)
        ]

    async def _check_closed(self) -> None:
        for venue in self._reached():
            is_small = abs(self._checker.position(venue)) * self._world.price < SMALL_USD * 10**8
            is_told = is_small and _is_left(str((await self._owner.show())["warnings"]))
            self._checker.require(is_told, "Safety", f"a reached trigger on {venue} is not filled")
        await self._check_shown()
        await self.check_fills()

    async def _open_later_position(self, venue: ChainId, sign: int, size: int) -> None:
        """Open again while the price is still beyond the earlier trigger."""
        if self._checker.position(venue):
            return
        await self._trade(venue, "long" if sign > 0 else "short", f"{size / 2 / 10**8:.8f}")
        before = len(list(self._fills()))
        self._world.round_s = BUSY_ROUND_S
        await trio.sleep(FILL_S / 2)
        self._world.round_s = QUIET_ROUND_S
        is_spared = len(list(self._fills())) == before
        self._checker.require(is_spared, "Safety", "an earlier trigger closed a later position")

    def fills_at(self, venue: ChainId) -> int:
        """Return how often a trigger has closed a position at a venue."""
        return sum(fill.venue == venue for fill in self._fills())

    def unhedged(self) -> int:
        """Return what triggers and keepers added to the net position, less all later reductions."""
        fired = {fill.transaction for fill in self._fills()}
        trades = []
        for venue in VENUES:
            chain, contract, held = self._world.chains[venue], self._contract(venue), 0
            fills = chain.events(contract, FILLED_TOPIC, self._owner.account)
            ordered = {log["transactionHash"] for log in fills} - fired
            for log in chain.events(contract, POSITION_TOPIC, self._owner.account, symbol(MARKET)):
                before, held = held, signed(bytes.fromhex(log["data"][2:]), 0)
                is_forced = log["transactionHash"] not in ordered
                trades.append((int(log["blockTimestamp"], 16), held - before, is_forced))
        net = size = 0
        for _, change, is_forced in sorted(trades, key=lambda trade: trade[0]):
            kept = net if net * (net + change) > 0 else 0
            net += change
            growth = abs(net) - abs(kept)
            size = max(0, (size if kept else 0) + (growth if is_forced else min(0, growth)))
        return size

    async def check_fills(self) -> None:
        """Require that each trigger has closed only its own position, once, and that it is told."""
        fills = list(self._fills())
        self._checker.outcome.trigger_fills = len(fills)
        for fill in fills:
            self._checker.require(fill.is_own, "Safety", f"no trigger of its position: {fill}")
        if not self.are_supported:
            return
        entries = (await self._owner.history())["entries"]
        told = [
            (row["chain"], row["transaction"], row["trigger"])
            for row in entries
            if row["trigger"] and row["kind"] == "close"
        ]
        true = [(fill.venue, fill.transaction, fill.kind) for fill in fills]
        evidence = f"the history names the triggers' fills {told}, and not {true}"
        self._checker.require(sorted(told) == sorted(true), "Truth", evidence)

    def _fills(self) -> Iterator[TriggerFill]:
        """Replay the events. A trigger counts from its setting until its fill or a full close."""
        for venue in VENUES:
            armed = set[int]()
            sides = dict[int, int]()
            is_closed = False
            chain = self._world.chains[venue]
            for log in chain.events(self._contract(venue), None, self._owner.account):
                event = bytes.fromhex(log["topics"][0][2:])
                data = bytes.fromhex(log["data"][2:])
                if is_closed and event in (TRIGGER_SET_TOPIC, ORDERED_TOPIC) and any(data):
                    armed.clear()
                    is_closed = False
                if event == TRIGGER_SET_TOPIC and any(data):
                    armed.add(int(log["topics"][2], 16) % 2)
                elif event == POSITION_TOPIC and log["topics"][2] == to_hex(symbol(MARKET)):
                    is_closed = not signed(data, 0)
                elif event == ORDERED_TOPIC and unsigned(data, 4) // 2 == TRIGGER_LIMIT // 2:
                    sides[unsigned(data, 0)] = unsigned(data, 4) % 2
                elif event == FILLED_TOPIC and unsigned(data, 0) in sides and signed(data, 2):
                    side = sides[unsigned(data, 0)]
                    kind = "stop" if side == (signed(data, 2) > 0) else "take"
                    yield TriggerFill(venue, log["transactionHash"], kind, side in armed)
                    armed.discard(side)


def _is_left(text: str) -> bool:
    """Return whether a text says that keepers leave a trigger, because it is too small."""
    return "keepers fire no" in text or "keepers pay at most" in text


def _e8(dollars: str) -> int:
    """Return a price with two decimals in 10**-8 USD."""
    return int(dollars.replace(".", "")) * 10**6
