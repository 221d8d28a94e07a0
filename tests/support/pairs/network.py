"""An `Economy` with a new plan's margins, prepared for one world. All collateral is on the hub."""

from collections import Counter
from dataclasses import replace
from typing import Any

from keeper.common.units import PPM, ChainId, symbol
from keeper.contracts.leaves import TRANSFER_LEAF
from keeper.contracts.records.perps import FEED_RETIRED_S
from keeper.devnet.nodes.litecoind import UNITS_PER_COIN, with_litecoin
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.ledger_plan import LTC
from keeper.network.deploy.margin_terms import with_margin_terms
from keeper.network.deploy.plan_parameters import MIN_GAS_MULTIPLE, SLOW_CHAIN_COST_UUSD, main_set
from keeper.settings.network import ChainSpec, Token
from keeper.settings.parameters import Parameters
from keeper.snapshot.decisions import Decision
from tests.support.campaign.bitcoin import Coins
from tests.support.campaign.chains import BIG_S, EXIT_S, HOUR, USDC, Chain, Terms, deploy
from tests.support.campaign.committee import FOUNDERS
from tests.support.campaign.economy import CHAINS, DEPLOYED, HUB, LARGE, SLOW_S, SMALL, Economy
from tests.support.chains.revm_chain import Swift
from tests.support.contracts import E8, ETH_USD, ETHER, USD
from tests.support.pairs.rebates import RebateAuctions
from tests.support.pairs.worlds import COLLATERAL_USD, STEP_S, Event, Start, World
from tests.support.releases.released_contracts import COMMITS

A, B = VENUES = LARGE, SMALL
DOLLAR, WETH = TOKENS = "DevToken", "WETH"
"""The aliases of the tokens' contracts."""
COIN_USD = 40_000
POOL_USD = 1_000_000_000
"""Pools are so large that the owners' losses change the value of a loan by less than $20."""
WALLET_USD = 100_000
"""The value of each token that an owner has in the beginning."""
ORDER_DELAY_S = 30
DIP = 0.81
"""The factor of a price between two views, at which a long loses nearly all of its margin."""
FALL = 0.94
HAND_OVER_S = 14 * 24 * HOUR
SMALLEST_DEPOSIT_USD = 150
LASTING_REFUSALS = ("no such request", "a newer request is open", "decision used")
"""A contract that gives one of these reasons never accepts the decision."""


def _parameters_of(world: World) -> Parameters:
    timings = {ChainId(at + 1): BlockTiming(1_000, SLOW_S) for at in CHAINS}
    base = main_set(Parameters.devnet(list(timings)), timings)
    base = with_litecoin(base) if world.coins_usd else base
    base = with_margin_terms(base, [ChainId(at + 1) for at in VENUES])
    hub, *others = base.margin.chains
    # Without this minimum of a plan, the transfer of each small fee would interrupt an exit.
    hub = replace(hub, transfer_minimum=MIN_GAS_MULTIPLE * SLOW_CHAIN_COST_UUSD)
    if world.has_allowance:
        hub = replace(hub, confirmations=5, allowance=1_000_000 * USD)
    clearing = base.clearing
    if world.netting > 1:
        clearing = replace(clearing, netting_ticks=2 * STEP_S * world.netting)
    return replace(
        base,
        margin=replace(base.margin, chains=(hub, *others)),
        clearing=clearing,
        rotation=replace(base.rotation, seats=len(FOUNDERS)),
    )


class PairNetwork(Economy):
    def __init__(self, world: World, owners: int) -> None:
        self.owners = tuple(f"owner {number}" for number in range(owners))
        self.world = world
        self.coins = (
            Coins(self, (*self.owners, "saver"), lambda: 2 * STEP_S) if world.coins_usd else None
        )
        self.rebates = RebateAuctions(self)
        self.vault = "Vault"
        """The alias of the hub's vault that holds the collateral."""
        self.delay = 0
        self.lost_views = range(0)
        """The views whose decisions no relayer delivers."""
        self.closes: list[tuple[int, str, int]] = []
        """(venue, owner, size) to close in the next dip."""
        self.fall_losses = Counter[tuple[int, str]]()
        """(venue, owner) → the µUSD that its position lost in `fall`."""
        self.called: set[tuple[str, str]] = set()
        """Each (contract, function) that has accepted a transaction of `send`."""
        self._refusal = ""
        self._refused_since: dict[bytes, int] = {}
        self.needless_holds: set[str] = set()
        """The kinds of decisions that were still in flight after a lasting refusal was final."""
        parameters = _parameters_of(world)
        ratio_ppm = parameters.margin.market_of[ETH_USD].credit_ppm
        self.venue_ratio = ratio_ppm / PPM
        terms = replace(
            DEPLOYED,
            markets=(ETH_USD,),
            initial_ppm=(ratio_ppm,),
            order_delay_s=ORDER_DELAY_S,
            hourly_limit=1_000 * USD if world.queues_payments else DEPLOYED.hourly_limit,
        )
        super().__init__(insurance=4_000_000, terms=terms, govern=lambda _: parameters)
        for chain, views in zip(self.chains, world.finality, strict=True):
            chain.final_s = views * STEP_S - 100
        self._prepare()

    def _deploy(self, at: int, terms: Terms) -> tuple[Swift, ChainSpec]:
        # Only a settler before version 4 leaves rebates to the winner's margin account.
        commit = COMMITS[3] if at == HUB and self.world.start is Start.ORDERS else ""
        env, spec = deploy(at + 1, commit, tuple(self._marks()), terms)
        weth = Token(symbol(WETH), env.deploy("DevToken", "Ether", WETH, 18, alias=WETH), 18)
        return env, replace(spec, tokens=(*spec.tokens, weth))

    def _marks(self) -> dict[bytes, int]:
        marks = {ETH_USD: int(self.price * E8), symbol(WETH): int(self.price * E8), USDC: E8}
        return marks | ({LTC: COIN_USD * E8} if self.coins else {})

    @property
    def _followed(self) -> list[Chain | Coins]:
        return [*self.chains, self.coins] if self.coins else [*self.chains]

    def _view(self) -> None:
        if self.coins:
            self.coins.go_on(self.now)
        super()._view()

    def _deliver(self, decision: Decision) -> None:
        (_, view, *_), _ = self.sealed[decision.leaf]
        if self.view_number >= view + self.delay and view not in self.lost_views:
            self._refusal = ""
            super()._deliver(decision)
            since = self._refused_since.pop(decision.leaf, self.now)
            if any(reason in self._refusal for reason in LASTING_REFUSALS):
                self._refused_since[decision.leaf] = since
                if self.snapshot.cut[decision.chain].timestamp > since:
                    self.needless_holds.add(decision.kind)

    def submit(self, *args: Any, **named: Any) -> str:
        self._refusal = super().submit(*args, **named)
        return self._refusal

    def send(self, at: int, name: str, function: str, *args: object, sender: str = "anyone") -> str:
        refused = super().send(at, name, function, *args, sender=sender)
        if not refused:
            self.called.add((name, function))
        return refused

    @property
    def hub(self) -> Swift:
        """The hub's chain."""
        return self.chains[HUB].env

    def amount_of(self, token: str, dollars: float) -> int:
        return int(dollars * USD if token == DOLLAR else dollars / self.price * ETHER)

    def deposit(self, who: str, token: str, dollars: float) -> None:
        if amount := self.amount_of(token, dollars):
            self.must(HUB, token, "approve", self.hub.at[self.vault], amount, sender=who)
            self.must(HUB, self.vault, "deposit", 0, self.hub.at[token], amount, sender=who)

    # --- before the first action

    def _prepare(self) -> None:
        world = self.world
        for at in VENUES:
            self.fund(HUB, self.pool_id(at), POOL_USD * USD)
        # Breakers compare the outflow of a token with all of its deposits.
        self.hub.call(WETH, "mint", self.hub.actor("saver"), self.amount_of(WETH, POOL_USD))
        self.deposit("saver", WETH, POOL_USD)
        if self.coins:
            self.coins.deposits.append((self.id("saver"), 50 * UNITS_PER_COIN))
        for who in self.owners:
            self._fund_owner(who)
        self.wait(4)
        if world.position_usd:
            self._open_positions()
        if world.event is Event.MIGRATION:
            self._elect_successor()
        self.let_pass(HOUR)
        self.let_pass(EXIT_S if world.start is Start.READY_EXIT else HOUR)
        if world.start is Start.ORDERS:
            self.rebates.prepare(self.owners)
        self.wait(3)
        for who in self.owners if world.start is Start.ADVANCE else ():
            self.deposit(who, DOLLAR, COLLATERAL_USD - SMALLEST_DEPOSIT_USD)
        self.delay = world.delay
        self.lost_views = range(self.view_number + 1, self.view_number + 1 + world.outage)
        self.trips.clear()
        self.called.clear()

    def _fund_owner(self, who: str) -> None:
        world = self.world
        for token in TOKENS if world.weth_usd else (DOLLAR,):
            self.hub.call(token, "mint", self.hub.actor(who), self.amount_of(token, WALLET_USD))
        dollars = SMALLEST_DEPOSIT_USD if world.start is Start.ADVANCE else world.usdc_usd
        self.deposit(who, DOLLAR, dollars)
        self.deposit(who, WETH, world.weth_usd)
        if self.coins:
            self.coins.deposits.append((self.id(who), world.coins_usd * UNITS_PER_COIN // COIN_USD))
        if world.start is Start.READY_EXIT:
            self.must(HUB, "Vault", "start_exit", 0, sender=who)
        if world.start is Start.POOL_SHARES:
            self.deposit(who, DOLLAR, COLLATERAL_USD // 2)
            self.must(A, "House", "lend", 0, COLLATERAL_USD // 2 * USD, sender=who)

    def _open_positions(self) -> None:
        limit = int(1.01 * self.venue_ratio * abs(self.world.position_usd) * USD)
        for who in self.owners:
            self.must(A, "Perps", "request_credit", 0, limit, sender=who)
        self.step()
        for who in self.owners:
            self.open(A, who, self.world.position_usd)
        self.step()
        if self.world.has_retired_feed:
            self.stale.add((A, "ETH feed"))
            self.feed_prices[A, ETH_USD] = self.price
        self.move_to(self.price * self.world.rise)
        if self.world.has_retired_feed:
            self.let_pass(FEED_RETIRED_S)

    def exposure(self, at: int, account: bytes) -> tuple[int, int]:
        """Return an account's margin and open result at a venue, also at a retired feed."""
        if last := self.feed_prices.get((at, ETH_USD)):
            size, quote, _ = self.read(at, "position", account, ETH_USD)
            value = int(size * last * USD / E8)
            return int(abs(value) * self.venue_ratio), value + quote
        margin, _, result = self.read(at, "exposure", account)
        return margin, result

    def _elect_successor(self) -> None:
        at = self.hub.at
        delays = (BIG_S, EXIT_S, HAND_OVER_S)
        arguments = (at["Snapshots"], *delays, (), [at["Perps"]], at["Vault"])
        successor = self.hub.deploy("Vault", *arguments, alias="Successor")
        for member in FOUNDERS[:3]:
            self.must(HUB, "Vault", "hand_over", successor, sender=member)
        self.let_pass(HAND_OVER_S)

    # --- time and events

    def step(self) -> None:
        """Fill the orders, decide the next view, and hold the auctions that are due."""
        view_at = self.now + STEP_S
        if self.ordered:
            self._round(self.price)
        if self.closes or self.triggers:
            self._dip()
        self.let_pass(view_at - self.now)
        self.rebates.hold()
        self.liquidate()

    def _dip(self) -> None:
        """Close positions at a low price that keepers never see."""
        for at, who, size in self.closes:
            self.order(at, who, size, closes=True)
        self._round(DIP * self.price)
        self.closes.clear()
        if self.triggers:  # the second round fires them, and the third prices their orders
            self._round(DIP * self.price)
            self._round(DIP * self.price)

    def _round(self, price: float) -> None:
        """Publish a price on the venues' chains after the order delay, and fill the orders."""
        self.now += ORDER_DELAY_S + 1
        for at in VENUES:
            self.chains[at].go_on(self.now)
            if (at, "ETH feed") not in self.stale:
                self.must(at, "ETH feed", "set_answer", int(price * E8), sender="deployer")
            self._fill(at)

    def forge_deposits(self) -> None:
        """Double each owner's dollars from a saver's account, with the stolen group key."""
        place = (self.network.id, self.council.epoch, self.network.hub, self.hub.at["Vault"])
        for who in self.owners:
            payment = (self.id("saver"), self.id(who), self.hub.at[DOLLAR], COLLATERAL_USD * USD)
            fields = (*payment, 2**40, self.now + 60)
            seal = self.council.seal(self.view_number + 1, TRANSFER_LEAF.leaf(*place, *fields))
            self.must(HUB, "Vault", "transfer", seal, [], *fields)

    def fall(self) -> None:
        """Lower the price so far that an account without free collateral is liquidated."""
        change = self.price * (1 - FALL)
        self.price -= change
        for at in VENUES:
            self._publish(at)
            for who in self.owners:
                self.fall_losses[at, who] = int(self.position(at, who) * change * USD / E8)

    def migrate(self) -> None:
        """Move the hub's dollars to the successor of its vault."""
        for account in (*map(self.id, (*self.owners, "saver")), *map(self.pool_id, VENUES)):
            self.send(HUB, "Vault", "move", account, self.hub.at[DOLLAR])
        self.vault = "Successor"
