"""One owner deposits, takes the actions that a seed chooses, and withdraws everything."""

import random
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from fractions import Fraction
from typing import Any

import trio

from keeper.common.amounts import format_units
from keeper.common.errors import FlowkeeperError
from keeper.common.units import PPM, ChainId
from keeper.settings import contract_versions
from keeper.snapshot.queries.outcomes import Refusal
from keeper.trader.execution import NOTHING_TO_CLOSE
from keeper.trader.intents.intent import FINAL_STATES
from tests.support.bitcoin.daemon import NETWORK
from tests.support.trader_lives.checker import HEALTH_TOLERANCE, Checker, LifeOutcome, shown_profit
from tests.support.trader_lives.feeds import MAX_DELAY_S, differing_feeds
from tests.support.trader_lives.keeper_urls import Conduct
from tests.support.trader_lives.offers import Offers
from tests.support.trader_lives.owner import Attempt, Owner
from tests.support.trader_lives.stops import Stops
from tests.support.trader_lives.untidy import Untidy
from tests.support.trader_lives.watcher import GRACE_S, Watcher
from tests.support.trader_lives.world import (
    BUSY_ROUND_S,
    HUB,
    MARKET,
    QUIET_ROUND_S,
    SECOND_MARKET,
    TICK_S,
    VENUES,
    Setting,
    World,
)
from tests.support.virtual_devnet.planned import BITCOIN_USD, DAY_S, DECIMALS, HOUR_S

CONTRACT_VERSIONS = (7, 4, 5, 7, 7, 6, 7)
TIDY_CONTRACT_VERSIONS = (7, 4, 6)
WITHOUT_EXCHANGES = 0.3
"""The share of the lives on quoting venues whose member reads no exchanges."""
COLLATERALS = (("USDC",), ("WETH",), ("BTC",), ("USDC", "WETH"))
SIZES_USD = (10_000, 2_000_000, 100, 300_000, 1_500)
"""The three lengths have no common divisor, so seeds in a row have every combination."""
UNTIDY_ACTIONS = 3
OFFERS_EVERY = 3
"""The offers are sent back after every third action."""
SMALL_USD = 200
"""A position needs $100 of collateral after its haircut."""
LEFT_OVER_USD = 11
"""The hub's smallest transfer is $10."""
MAX_ROUNDS = 8
"""A request fails after so many waits without progress. It also bounds the attempts to cash out."""
OTHERS = bytes(range(32))
"""The account of the other customers, so that the owner does not have all of a vault."""
SENT_S = 40
"""A request has been sent after this time."""
CREDIT_S = 60
"""An order has been sent after this time, unless its credit waits for finality."""
_UNHEDGED = re.compile(r"UNHEDGED: .*? and ([\d,.]+) of the \w+ on chain [\d and]+ is still open")
_CHARGE = re.compile(r"expected to charge \$([\d,.]+)")


@dataclass(frozen=True, slots=True)
class Start:
    """The choices of a seed that come before its actions.

    A tidy life has one market and one price on all chains, and its owner awaits each fill.
    """

    seed: int
    contract_version: int
    collateral: tuple[str, ...]
    size_usd: int
    is_tidy: bool = True

    @classmethod
    def of(cls, seed: int, *, is_tidy: bool = False) -> Start:
        """Return a seed's choices."""
        versions = TIDY_CONTRACT_VERSIONS if is_tidy else CONTRACT_VERSIONS
        version = versions[seed % len(versions)]
        collateral = COLLATERALS[seed % len(COLLATERALS)]
        return cls(seed, version, collateral, SIZES_USD[seed % len(SIZES_USD)], is_tidy)

    @property
    def setting(self) -> Setting:
        """A network whose pools the owner can use to about a half."""
        return Setting(
            self.contract_version,
            max(20_000, 5 * self.size_usd),
            has_bitcoin="BTC" in self.collateral,
            feeds=() if self.is_tidy else differing_feeds(self.seed),
            has_second_market=not self.is_tidy,
            has_exchanges=self.has_exchanges,
        )

    @property
    def has_exchanges(self) -> bool:
        """Whether the member quotes the true price, and not that of a feed."""
        is_quoted = contract_versions.CONTRACT_VERSIONS[self.contract_version].quotes_orders
        return is_quoted and random.Random(f"books {self.seed}").random() >= WITHOUT_EXCHANGES


class Life:
    """The actions of one owner. Loans and withdrawals go on during the later actions."""

    _requests: trio.Nursery

    def __init__(self, start: Start, world: World, outcome: LifeOutcome, owner: Owner) -> None:
        self.start, self.world, self.owner = start, world, owner
        self.random = random.Random(start.seed)
        self.checker = Checker(world, self.owner, outcome)
        self.triggers = Stops(world, owner, self.checker, start.seed, self.trade)
        self.watcher = Watcher(world, owner, self.checker)
        self.offers = Offers(world, owner, self.checker)
        self.untidy = Untidy(self)
        self.home = self.random.choice((HUB, *VENUES))
        """The chain of the first deposits."""
        self._has_lent = False
        self._has_needed_round = False
        self._promised: dict[str, tuple[int | None, float]] = {}
        """The healths that the client gave for the last trade, until that is final. With each is
        the health that it has deducted for a charge that it names, and that keepers may waive."""
        self._promised_at: tuple[int, float, int] = 0, 0.0, 0

    def actions(self, first: Sequence[str] = ()) -> Sequence[Callable[[], Awaitable[None]]]:
        """Return the life's actions in their order, which begins with some names."""
        usual = [self.open, self.hedge, self.lend, self.withdraw, self.hold, self.trim]
        faults = [self.crash, self.late_feed, self.sleep, self.outage, self.lie]
        chosen: list[Callable[[], Awaitable[None]]] = [*usual, *self.random.sample(faults, 4)]
        self.random.shuffle(chosen)
        chosen.insert(self.triggers.random.randint(1, len(chosen)), self.stops)
        untidy, choices = self.untidy.actions(), self.untidy.random
        for action in choices.sample(untidy, 0 if self.start.is_tidy else UNTIDY_ACTIONS):
            chosen.insert(choices.randint(0, len(chosen)), action)
        named = {action.__name__: action for action in (*chosen, *faults, *untidy)}
        return [
            *(named[name] for name in first),
            *(at for at in chosen if at.__name__ not in first),
        ]

    async def run(self, actions: int | None = None, first: Sequence[str] = ()) -> None:
        """Take all actions or only the first ones, and cash out. Call `fund` before.

        The actions with the names `first` come before the others.
        """
        ordered = self.actions(first)
        with self.checker.watching_fees():
            async with trio.open_nursery() as self._requests:
                self._requests.start_soon(self.watcher.run)
                for at, action in enumerate(ordered[:actions]):
                    self.checker.note(f"-- {action.__name__}")
                    await action()
                    if at % OFFERS_EVERY == self.start.seed % OFFERS_EVERY:
                        await self.offers.check()
                self.checker.note("-- cash out")
                await self.cash_out()
                self._requests.cancel_scope.cancel()

    # ------------------------------------------------------------------ the owner's actions

    async def fund(self) -> None:
        """Deposit the first collateral, and wait until it counts."""
        self.checker.note(f"{self.start}, {'with' if self.start.has_exchanges else 'no'} exchanges")
        dollars = self.start.size_usd * 1.02 / len(self.start.collateral)
        for token in self.start.collateral:
            if token == "BTC":
                await self.owner.deposit_bitcoin(int(dollars / BITCOIN_USD * 10**8))
            else:
                others = int(2 * dollars / self._price_of(token) * 10 ** DECIMALS[token])
                self.world.give(OTHERS, others, token, self.home)
                await self._deposit(self.home, token, dollars)
        await self.world.skip()

    async def open(self) -> None:
        """Open or increase a position. An account that is too small for any gets a deposit."""
        await self._open()
        if not self.checker.positions() and self.start.size_usd < SMALL_USD:
            await self._deposit(self.home, "USDC", SMALL_USD / 2)
            await self.world.skip()
            await self._open()

    async def _open(self) -> None:
        held, venue = self.checker.positions(), self.random.choice(VENUES)
        is_alone = not (self.watcher.open_requests or self.checker.changes(unfinal=True))
        is_long = held[venue] > 0 if venue in held else self.random.random() < 0.6
        equity = (await self.checker.sealed()).get("equity_uusd", 0) / PPM
        sizes = [f"${max(1, equity * leverage):.0f}" for leverage in (2, 0.5, 0.1)]
        for size in ["max"] * (self.random.random() < 0.25) + sizes:
            if (await self.trade(venue, "long" if is_long else "short", size)).intent:
                return
        is_free = not self.checker.sizes() and is_alone and equity > 2 * SMALL_USD
        self.checker.require(not is_free, "Truth", f"${equity:,.0f} are free, but nothing opens")

    async def hedge(self) -> None:
        """Take the opposite of most of a position at the other venue."""
        if len(held := await self.some_position()) == 1:
            ((venue, size),) = held.items()
            (other,) = set(VENUES) - {venue}
            for part in (self.random.choice((0.6, 1.0)), 0.25):
                coins = f"{abs(size) * part / 10**8:.8f}"
                if (await self.trade(other, "short" if size > 0 else "long", coins)).intent:
                    break

    async def trim(self) -> None:
        """Close a part of a position, and deposit some dollars on another chain."""
        if held := await self.some_position():
            await self.trade(self.random.choice(sorted(held)), "close", "30%")
        if self.random.random() < 0.5:
            await self._deposit(self.random.choice(VENUES), "USDC", self.start.size_usd / 10)

    async def stops(self) -> None:
        """Leave a position to its stop loss and take profit."""
        if held := await self.some_position():
            await self.triggers.run(held)

    async def lend(self) -> None:
        """Lend what the page offers, or half of it."""
        venue, amount = self.random.choice(VENUES), self.random.choice(("50%", "100%"))

        async def request() -> None:
            attempt = await self._ended(await self.owner.press("lend", chain=venue, amount=amount))
            self._has_lent |= attempt.intent is not None
            shares = await self._shares()
            if venue not in shares and attempt.state == "completed":
                is_accepted = venue in await self.checker.lent("joining_uusd")
                attempt.error = "it has no shares yet" if is_accepted else "keepers have dropped it"
            self.checker.check_effect(attempt, venue in shares)

        await self._in_background(request)

    async def withdraw(self) -> None:
        """Withdraw a part of the first collateral, or in every third life the most of it."""
        token = self.random.choice(self.start.collateral)
        if token != "BTC":
            share = self.random.choice(("10%", "25%"))
            await self._withdraw(self.home, token, share if self.start.seed % 3 else "all")
        elif (part := await self._satoshis() // 10) >= NETWORK.min_deposit:
            self.watcher.begin_request()
            await self.owner.withdraw_bitcoin(part)
            for _ in range(2):
                await self.world.skip()
            self.watcher.open_requests -= 1

    # ------------------------------------------------------------------ time and faults

    async def hold(self) -> None:
        """Keep the positions for weeks, in which governance may raise the margins."""
        await self.some_position()
        await self.settle()
        if self.random.random() < 0.6:
            self.world.propose_higher_margins()
            await self.world.skip(self.world.cluster.parameters.breakers.step_delay_s + HOUR_S)
        days = self.random.choice((7, 28))
        await self.world.skip(days * DAY_S, self.random.uniform(0.97, 1.03))
        is_raised = "parameters" in await self.checker.sealed()
        self.checker.note(f"{days} days later, with {'raised' if is_raised else 'equal'} margins")
        await self.compare()
        await self.check_borrowing_fee()

    async def check_borrowing_fee(self) -> None:
        """Require that the history's borrowing fee is the ledger's. A liquidation may hide it."""
        if self._has_lent or self.watcher.open_requests or "BTC" in self.start.collateral:
            return
        if "totals" in (history := await self.owner.history()):
            totals = history["totals"] or {}
            fee = totals.get("borrowing_fee_uusd")
            truth, in_ether = self.checker.borrowing_fees, (await self.checker.profit())[1]
            if totals and fee is None:
                self.checker.require(False, "Sum", f"the totals lack the borrowing fee: {totals}")
            elif not (self.checker.liquidations() and totals.get("may_include_charges", True)):
                drift = self.checker.price_drift() if totals.get("discount_uusd") else 0
                name = "the history's borrowing fee"
                self.checker.check_amount(name, fee, truth, in_ether, drift)

    async def crash(self) -> None:
        """Protect the account while the price moves against it by 6 %."""
        held = await self.some_position()
        if (health := await self.settle()) is None or health < 1.1:
            return
        level = round(max(1.05, health * self.random.choice((0.5, 0.93))), 4)
        step = 0.99 if sum(held.values()) >= 0 else 1.01
        healths = [health]

        async def move() -> None:
            for round_ in range(12):
                await trio.sleep(10)
                self.world.move_price(step if round_ < 6 else 1)
                healths.append(await self.checker.health() or 0)

        before, unhedged = self.checker.sizes(), self.triggers.unhedged()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(move)
            attempt = await self._protect(level, reduce="on", duration="2m")
        lowest = min(healths)
        is_due = lowest < level * (1 + HEALTH_TOLERANCE) or self.checker.sizes() == before
        is_due = is_due or self._has_closed_open_side(attempt, before, unhedged)
        self.checker.require(is_due, "Safety", f"reduced at a health of {lowest:.2f}: {attempt}")
        if lowest < level / (1 + HEALTH_TOLERANCE) and self.checker.sizes() == before:
            evidence = f"nothing was done at a health of {lowest:.2f}: {attempt}"
            self.checker.require(not attempt.is_plain_success, "Truth", evidence)

    def _has_closed_open_side(
        self, attempt: Attempt, before: Mapping[tuple[ChainId, str], int], unhedged: int
    ) -> bool:
        """Return whether a protection has closed exactly the unhedged size that its plan named.

        The chains must show that at least that size was `unhedged`, and that the net position has
        shrunk by it. The outcome must give the reason.
        """
        found = _UNHEDGED.search(" ".join(attempt.intent.cautions if attempt.intent else ()))
        if not (found and "has closed the other" in attempt.reason):
            return False
        size, after = Fraction(found[1].replace(",", "")) * 10**8, self.checker.sizes()
        changed = sum(abs(before.get(at, 0) - after.get(at, 0)) for at in {*before, *after})
        net = [abs(sum(held.get((at, MARKET), 0) for at in VENUES)) for held in (before, after)]
        return changed == size == net[0] - net[1] <= unhedged

    async def late_feed(self) -> None:
        """Let the price move by 3 % while only one venue's feed publishes."""
        held = await self.some_position()
        if (health := await self.settle()) is None or health < 1.3:
            return
        self.world.late_feeds = self.world.chains.keys() - {min(held, default=VENUES[0])}
        for _ in range(2):
            self.world.move_price(0.985 if sum(held.values()) >= 0 else 1.015)
            await trio.sleep(2 * TICK_S)
        await trio.sleep(GRACE_S)
        await self.compare()
        self.world.late_feeds = ()
        self.world.publish()
        await trio.sleep(4 * TICK_S)

    async def sleep(self) -> None:
        """Let the price cross a stop loss and return, while the owner's laptop sleeps."""
        if not (net := sum((held := await self.some_position()).values())) or len(held) > 1:
            return
        await self.settle()
        step = 0.985 if net > 0 else 1.015
        stop = f"{self.world.price * (1 + step) / 2:.2f}"

        async def dip() -> None:
            await trio.sleep(15)
            self.owner.wakes_at = trio.current_time() + 80
            for factor in (step, 1 / step):
                await trio.sleep(25)
                self.world.move_price(factor)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(dip)
            attempt = await self.owner.press("protect", market=MARKET, stop=stop, duration="110s")
        self.checker.check_end(attempt)
        is_told = attempt.notifications or not attempt.intent
        self.checker.require(is_told, "Truth", f"the price crossed the stop unseen: {attempt}")

    async def outage(self) -> None:
        """Read, deposit and close while no keeper runs."""
        await self.some_position()
        health = await self.settle()
        await self.world.member.stop()
        if health is not None:
            await self._probe(health)
        attempts = [await self._deposit(self.home, "USDC", self.start.size_usd / 20)]
        if len(held := self.checker.positions()) == 1:  # closing one side of a hedge can be unsafe
            stopped = self.triggers.fills_at(min(held))
            close = await self.trade(min(held), "close", "20%")
            # An earlier trigger's order, which keepers have left, may close the position first.
            if self.checker.positions() or self.triggers.fills_at(min(held)) == stopped:
                attempts.append(close)
        for attempt in attempts:
            evidence = f"it needs a keeper: {attempt}"
            self.checker.require(attempt.state == "completed", "Recovery", evidence)
        await self.world.skip()

    async def lie(self) -> None:
        """Let the first keeper lie in both directions, also while the other one is absent."""
        await self.some_position()
        if await self.settle() is None:
            return
        pairs: tuple[tuple[Conduct, Conduct], ...] = (
            ("understates", "honest"),
            ("overstates", "honest"),
            ("understates", "absent"),
        )
        for pair in (*pairs, ("honest", "honest")):
            self.checker.note(f"the keepers: {pair}")
            for url, conduct in zip(self.world.urls, pair, strict=True):
                url.conduct = conduct
            if pair in pairs:
                await self.compare()

    # ------------------------------------------------------------------ the end

    async def cash_out(self) -> None:
        """Leave the pools, close the positions, withdraw everything, and add up."""
        checker = self.checker
        await self.finish_requests()
        for venue in await checker.lent() | await checker.lent("joining_uusd"):
            await self._leave(venue)
        await self.finish_requests()
        await self._close_second_market()
        await trio.sleep(MAX_DELAY_S + TICK_S)  # each feed follows the last move before `show`
        await self.settle()
        shown = shown_profit(await self.owner.show(), await self.owner.history())
        sizes, fees = checker.positions(), checker.borrowing_fees
        funding = checker.funding(sizes)
        is_comparable = await self._close_all()
        funding = checker.funding(sizes) - funding  # it stops when a market's only position closes
        await self.offers.check()  # the last losses are not final
        for _ in range(MAX_ROUNDS):
            await self.world.skip()
            if await self._left_usd() <= LEFT_OVER_USD and not checker.changes(unfinal=True):
                break
            await self._withdraw_all()
        left = await self._left_usd()
        checker.require(left <= LEFT_OVER_USD, "Recovery", f"${left:,.2f} did not become cash")
        history = await self.owner.history()
        await self.triggers.check_fills()
        if "movements" in history:
            checker.check_movements(history)
        filed = checker.check_file(await self.owner.csv(), has_lent=self._has_lent)
        if "BTC" not in self.start.collateral:  # no EVM chain shows a payment in coins
            profit, in_ether = await checker.profit()
            total = shown_profit(await self.owner.show(), history)
            checker.check_amount("the profit at the end", total, profit, in_ether)
            checker.check_amount("the profit in the file", filed, profit, in_ether)
            if is_comparable:
                profit += funding + checker.borrowing_fees - fees  # they have accrued since
                checker.check_amount("the profit before the close", shown, profit, in_ether)

    async def _close_second_market(self) -> None:
        checker = self.checker
        for venue in [venue for venue, market in checker.sizes() if market == SECOND_MARKET]:
            async with self.trading():
                fields = {"market": SECOND_MARKET, "chain": venue, "side": "close", "size": "100%"}
                attempt = await self.owner.press("trade", **fields)
            checker.check_effect(attempt, not checker.position(venue, SECOND_MARKET))

    async def _close_all(self) -> bool:
        """Close on quiet feeds. Return whether each position needed one order, and no new round."""
        venues = self.checker.positions()
        self._has_needed_round = False
        attempts = [await self.trade(venue, "close", "100%", is_quiet=True) for venue in venues]
        for _ in range(MAX_ROUNDS):
            if not self.checker.positions():
                break
            hold = Attempt({"intent": "hold", "size": "0"})
            async with self._skipping_waits():
                await self.owner.execute(hold, lambda client: client.plan_position(MARKET, 0))
            self.checker.check_effect(hold, not self.checker.positions())
            if self.checker.positions():
                await self.world.skip()
        self.checker.require(not self.checker.positions(), "Recovery", "a position stays open")
        return not self._has_needed_round and all(one.state == "completed" for one in attempts)

    async def _withdraw_all(self) -> None:
        for chain, token in self.checker.places():
            if self.checker.balance(chain, token):
                holders = sum(bool(self.checker.balance(at, token)) for at in self.world.chains)
                # Max would also take the other vaults' tokens, and the member fills no transfer.
                await self._withdraw(chain, token, "100%" if holders == 1 else "all")
        if (satoshis := await self._satoshis()) >= 2 * NETWORK.min_deposit:
            shown = await self.owner.show()
            offered = sum(row["withdrawable"] for row in shown.get("coins", ()))
            # An earlier client offers no amount, so the owner leaves some coins for the fee.
            amount = offered if "coins" in shown else satoshis - NETWORK.min_deposit
            if amount >= NETWORK.min_deposit:
                await self.owner.withdraw_bitcoin(amount)
            await self.world.skip()
        await self.finish_requests()

    async def _left_usd(self) -> float:
        """Return the account's value, without coins that are too few for a withdrawal."""
        legs = (await self.checker.sealed())["legs"]
        left = sum(leg["quote_uusd"] for leg in legs) + sum((await self.checker.lent()).values())
        coins = max(0, await self._satoshis() - 2 * NETWORK.min_deposit) * BITCOIN_USD / 10**8
        tokens = sum(
            self.checker.balance(chain, token) / 10 ** DECIMALS[token] * self._price_of(token)
            for chain, token in self.checker.places()
        )
        return float(max(0, left) / PPM + coins + tokens)

    # ------------------------------------------------------------------ requests

    def _price_of(self, token: str) -> float:
        return self.world.price if token == "WETH" else 1

    def _ether(self) -> int:
        return sum(self.checker.balance(*at) for at in self.checker.places() if at[1] == "WETH")

    async def _satoshis(self) -> int:
        legs = (await self.checker.sealed())["legs"]
        return sum(leg["size"] for leg in legs if leg["market"] == "BTC")

    async def _deposit(self, chain: ChainId, token: str, dollars: float) -> Attempt:
        millionths = int(dollars / self._price_of(token) * PPM)
        units = millionths * 10 ** (DECIMALS[token] - 6)
        self.world.mint(chain, token, self.owner.address, units)
        self.checker.minted[chain, token] += units
        await trio.sleep(self.world.block_s[chain])
        before = self.checker.changes()
        amount = f"{millionths / PPM:.6f}"
        attempt = await self.owner.press("deposit", chain=chain, token=token, amount=amount)
        self.checker.check_effect(attempt, self.checker.changes() > before)
        return attempt

    async def trade(
        self, venue: ChainId, side: str, size: str, *, is_quiet: bool = False
    ) -> Attempt:
        """Confirm an order, for which the feeds publish a price unless it `is_quiet`."""
        before, is_alone = self.checker.position(venue), not self.watcher.open_requests
        self.world.round_s = QUIET_ROUND_S if is_quiet else BUSY_ROUND_S
        liquidations, stopped = self.checker.liquidations(), self.triggers.fills_at(venue)
        triggers, ether = self.triggers.distant(side), self._ether()
        async with self._skipping_waits():
            fields = {"market": MARKET, "chain": venue, "side": side, "size": size}
            attempt = await self.owner.press("trade", **fields, **triggers)
        self.world.round_s = QUIET_ROUND_S
        if side != "close" and self.triggers.fills_at(venue) > stopped and attempt.preview:
            self.checker.note("a trigger has closed the earlier position meanwhile")
            before, is_alone = 0, False
        change = self.checker.position(venue) - before
        preview = attempt.preview
        if self.checker.liquidations() > liquidations:  # no preview can foresee that
            self.checker.note("keepers have liquidated a part meanwhile")
            preview = None
        has_effect = change == preview["size"] if preview else change
        if NOTHING_TO_CLOSE in attempt.reason:  # true only if a trigger has closed all of it
            has_effect = self.triggers.fills_at(venue) > stopped and change == -before
            preview = None
        self.checker.check_effect(attempt, has_effect)
        self.triggers.require_set(attempt, venue, triggers)
        is_filled = change and attempt.state == "completed"  # a trigger can also cause the change
        if preview and is_filled and is_alone and not is_quiet and self.world.member.process:
            satoshis = await self._satoshis()
            state = await self.owner.show()
            shown = state["health_ppm"]
            self._promised = {"show after a fill": (shown, self._charged(state["warnings"], state))}
            if ether == self._ether():
                self._promised["a preview"] = (
                    preview["health_ppm"],
                    self._charged([preview["warning"]], state),
                )
            else:  # the paid ether had a haircut, so the health has risen since the preview
                self.checker.note("keepers have collected a loss in ether meanwhile")
                is_lower = preview["health_ppm"] <= shown * (1 + HEALTH_TOLERANCE)
                self.checker.require(is_lower, "Truth", f"{preview} promises more than {shown}")
            self._promised_at = self.checker.changes(), self.world.price, satoshis
        return attempt

    @asynccontextmanager
    async def trading(self) -> AsyncIterator[None]:
        """Let the feeds of ether publish, and skip the waits of the orders inside the context."""
        self.world.round_s, refusal = BUSY_ROUND_S, None
        async with self._skipping_waits():
            try:
                yield
            except FlowkeeperError as error:  # a nursery would wrap it
                refusal = error
        self.world.round_s = QUIET_ROUND_S
        if refusal:
            raise refusal

    @asynccontextmanager
    async def _skipping_waits(self) -> AsyncIterator[None]:
        """Skip the time in which a trade waits for finality, or for a quiet feed's next round.

        A credit waits for the first on contracts of version 4, and an order without a quote or in
        a stopped market for the second.
        """
        has_returned = trio.Event()

        async def skip() -> None:
            pending_s = 0
            while not has_returned.is_set():
                changes = self.checker.changes()
                with trio.move_on_after(CREDIT_S):
                    await has_returned.wait()
                pending_s = pending_s + CREDIT_S if self.checker.has_order() else 0
                if pending_s > 2 * CREDIT_S:
                    self.checker.note("the order waits for a round")
                    self.world.publish(is_due=True)
                    self._has_needed_round = True
                is_idle = changes == self.checker.changes() and not pending_s
                if is_idle and self.world.member.process and not has_returned.is_set():
                    await self.world.skip()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(skip)
            yield
            has_returned.set()

    async def some_position(self) -> dict[ChainId, int]:
        if not self.checker.positions():
            await self.open()
        return self.checker.positions()

    async def _withdraw(self, chain: ChainId, token: str, amount: str) -> None:
        async def request() -> None:
            before = self.checker.withdrawn(chain, token)
            sizes = self.checker.sizes()
            pressed = await self.owner.press("withdraw", chain=chain, token=token, amount=amount)
            attempt = await self._ended(pressed)
            steps = attempt.intent.steps if attempt.intent else []
            asked = sum(int(step.terms["amount"]) for step in steps if step.action == "withdraw")
            paid = self.checker.withdrawn(chain, token) - before
            # "All" shrinks if a later trade needs the tokens. The outcome must then name the rest.
            now = self.checker.sizes()
            has_shrunk = amount == "all" and any(abs(now[at]) > abs(sizes.get(at, 0)) for at in now)
            paid_text = f"paid {format_units(paid, DECIMALS[token])} {token}"
            rest = format_units(self.checker.balance(chain, token), DECIMALS[token])
            is_told = paid_text in str(attempt) and f"still has {rest} {token}" in str(attempt)
            self.checker.check_effect(attempt, paid >= asked or (has_shrunk and is_told))

        await self._in_background(request)

    async def _leave(self, venue: ChainId) -> None:
        async def request() -> None:
            pressed = await self.owner.press("lend", chain=venue, side="leave", amount="100%")
            attempt = await self._ended(pressed)
            self.checker.check_effect(attempt, venue not in await self._shares())

        await self._in_background(request)

    async def _shares(self) -> dict[ChainId, int]:
        """Return the member's figures as soon as it runs."""
        while "pools" not in (await self.world.ask("/pools") or {}):  # noqa: ASYNC110
            await trio.sleep(TICK_S)
        return await self.checker.lent()

    async def _ended(self, attempt: Attempt) -> Attempt:
        """Resume an intent that has returned before its end, as its owner would."""
        while attempt.intent and attempt.state not in FINAL_STATES:
            await trio.sleep(SENT_S)
            await self.owner.resume(attempt)
        return attempt

    async def _in_background(self, request: Callable[[], Awaitable[None]]) -> None:
        returned = trio.Event()

        async def run() -> None:
            await request()
            self.watcher.open_requests -= 1
            returned.set()

        self.watcher.begin_request()
        self._promised = {}
        self._requests.start_soon(run)
        with trio.move_on_after(SENT_S):
            await returned.wait()

    async def _await_requests(self) -> None:
        idle_rounds = 0
        while idle_rounds < MAX_ROUNDS and self.watcher.open_requests:
            changes = self.checker.changes()
            await self.world.skip(3 * HOUR_S if idle_rounds else 0)  # a vault delays large amounts
            await trio.sleep(SENT_S / 2)
            idle_rounds = idle_rounds + 1 if changes == self.checker.changes() else 0

    async def finish_requests(self) -> None:
        """Wait for the open requests. Close the positions if `show` says that they prevent one."""
        await self._await_requests()
        if not self.watcher.open_requests:
            return
        reasons = [row["reason"] for row in (await self.owner.show())["requests"]]
        if Refusal.NOT_FREE in reasons and self.checker.sizes():
            self.checker.note("the positions need the collateral of a withdrawal")
            await self._close_second_market()
            await self._close_all()
            await self._await_requests()
        intents = await self.owner.use(lambda client: client.intents())
        waiting = "; ".join(str(one) for one in intents if one.state not in FINAL_STATES)
        if self.watcher.open_requests:
            shown = await self.owner.show()
            self.checker.require(False, "Advice", f"a request does not end: {waiting}; {shown}")
            self._requests.cancel_scope.cancel()
            await trio.lowlevel.checkpoint()

    # ------------------------------------------------------------------ comparisons

    def _charged(self, warnings: Sequence[str], shown: Mapping[str, Any]) -> float:
        """Return the health that the charges in some warnings take, if keepers may charge."""
        contracts = contract_versions.CONTRACT_VERSIONS[self.start.contract_version]
        if contracts.award_names_price or not self.checker.liquidations():
            return 0
        dollars = sum(float(text.replace(",", "")) for text in _CHARGE.findall(" ".join(warnings)))
        return float(dollars * PPM / shown["requirement_uusd"]) if dollars else 0

    async def settle(self) -> float | None:
        """Wait until the owner's changes are final, and return the member's health."""
        promised, self._promised = self._promised, {}
        for _ in range(3):
            if not self.checker.changes(unfinal=True):
                break
            await self.world.skip()
        health = await self.checker.health()
        if health is not None:
            await self.watcher.compare_final(health)
            # A loss that keepers collect in coins raises the health, by the coins' haircut.
            state = self.checker.changes(), self.world.price, await self._satoshis()
            for source, (ppm, charged) in promised.items() if state == self._promised_at else ():
                self.checker.compare_health(source, ppm, health - charged, health)
        return None if self.checker.changes(unfinal=True) else health

    async def compare(self) -> None:
        """Judge `show` and `protect`, if the owner's changes are final."""
        if not self.checker.changes(unfinal=True) and (health := await self.checker.health()):
            await self._probe(health)

    async def _probe(self, health: float) -> None:
        """Judge `show`, and `protect` at levels just above and just below the member's health."""
        checker, changes = self.checker, self.checker.changes()

        async def truths() -> tuple[float, float] | None:
            later = await checker.health() if self.world.member.process else health
            return (health, later) if later and checker.changes() == changes else None

        shown = await self.owner.show()
        if not (known := await truths()):
            return
        checker.check_show(shown, *known)
        if health < 1.1:
            return
        above = await self._protect(health * (1 + HEALTH_TOLERANCE), budget="0.01")
        if not (known := await truths()):
            return
        evidence = f"the member sees a health of {health:.4f}, but {above}"
        checker.require(not above.is_plain_success or known[1] > health, "Truth", evidence)
        positions = checker.sizes()
        below = await self._protect(health / (1 + HEALTH_TOLERANCE), reduce="on")
        later = await checker.health() if self.world.member.process else health
        is_safe = checker.sizes() == positions or (later or 0) < health / 1.005
        checker.require(is_safe, "Safety", f"reduced at a health of {health:.4f}: {below}")

    async def _protect(self, level: float, duration: str = "1s", **allowed: str) -> Attempt:
        self.world.round_s = BUSY_ROUND_S
        attempt = await self.owner.press(
            "protect", health=f"{level:.4f}", duration=duration, **allowed
        )
        self.world.round_s = QUIET_ROUND_S
        self.checker.check_end(attempt)
        return attempt
