"""A hub and two venues with a deployment's limits, for tests of who gains and who pays.

    net = Economy()
    net.lend(LARGE, "lender", 1_000_000)
    net.settle()
    net.enter((LARGE, "trader", -500_000))
    net.move_to(2_400)
    net.close(LARGE, "trader")
    net.settle()
    gain = net.cash_out("trader")

Members are honest and prompt: they deliver every decision, fill every order, and bid for and
execute every task. Amounts and prices are dollars. Each name is a person with one account.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from copy import deepcopy
from dataclasses import replace
from fractions import Fraction
from functools import cache
from typing import Any, Self

from keeper.chain.index.accounts import IndexedBlock
from keeper.chain.index.observation import SeenPrice
from keeper.common.crypto.merkle import merkle_proof, merkle_root
from keeper.common.units import PPM
from keeper.contracts.port import Call
from keeper.contracts.records.escrow import FlowLeg, FlowTerms
from keeper.contracts.records.positions import pool_account
from keeper.margin.engine import AccountMargin
from keeper.network.deploy.creation import FILL_FEE, HOURLY_LIMIT_UUSD
from keeper.network.duties.due_calls.call import KINDS, DueCall
from keeper.network.duties.due_calls.markets import market_calls
from keeper.network.duties.due_calls.upkeep import upkeep_calls
from keeper.network.duties.due_calls.wind_down import WindDowns
from keeper.network.duties.venue_head import VenueHead
from keeper.network.runners.auction.deleveraging_checks import is_complete
from keeper.settings.network import ChainSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing import breakers
from keeper.snapshot.competition.bids import Bid
from keeper.snapshot.competition.state import OpenAward
from keeper.snapshot.competition.tasks.task import LiquidationTask
from keeper.snapshot.older_venues.lagging_feeds import is_near
from tests.support.campaign.chains import FEEDS, HOUR, USDC, Chain, Terms, deploy
from tests.support.campaign.committee import FOUNDERS
from tests.support.campaign.network import ModelledNetwork
from tests.support.chains.revm_chain import Swift
from tests.support.contracts import BTC_USD, E8, ETH_USD, NETWORK, USD, Reverted

HUB, SMALL, LARGE = CHAINS = range(3)
SLOW_S, FAST_S = 960, 2
"""The finality of Ethereum's rollups, and that of a fast chain."""
DEPLOYED = Terms(HOURLY_LIMIT_UUSD, (ETH_USD, BTC_USD), 2 * HOUR, 500, fill_fee=FILL_FEE)
SIXTH_TERMS = replace(DEPLOYED, version=6)
"""The same with venues that liquidate at their own feeds."""
SAVINGS = 9_000_000
"""Other people's collateral in each vault, against which the breakers measure outflows."""


class Economy(ModelledNetwork):
    """See the module.

    Args:
        final_s: the time after which a block of any chain is final.
        insurance: the insurance fund's first balance.
        terms: the contracts' arguments.
        govern: changes the parameters of the set "main".
    """

    def __init__(
        self,
        final_s: int = SLOW_S,
        insurance: int = 100_000,
        terms: Terms = DEPLOYED,
        govern: Callable[[Parameters], Parameters] = lambda parameters: parameters,
    ) -> None:
        self.final_s, self._govern = final_s, govern
        self.price, self.btc_price, self.usdc = 2_000.0, 40_000.0, 1.0
        self.ratio = 0.095 if final_s <= FAST_S else 0.33
        """The collateral that just opens a dollar of position, at `FAST_S` and at `SLOW_S`."""
        self.bid_share = 0.9
        """The share of a task's bonus that keepers bid."""
        self.does_upkeep = False
        """Whether members send the maintenance calls that are due, such as `Perps.settle`."""
        self.stale: set[tuple[int, str]] = set()
        """(chain, alias) of the feeds that get no update."""
        self.feed_prices: dict[tuple[int, bytes], float] = {}
        """(chain, market) → the price of a feed that does not show the true one."""
        self.unobserved: set[bytes] = set()
        """The markets for which members report no price."""
        self.trips: set[str] = set()
        """The names of the breakers that have tripped."""
        self.awards: list[OpenAward] = []
        """The awards that were executed."""
        self.bonuses: dict[bytes, float] = {}
        """The bonus that the venue charged for each of them, by its leaf."""
        self.reduced: set[bytes] = set()
        """The accounts of which an award has closed something."""
        self.paid_in = defaultdict[str, float](float)
        self._closed: set[bytes] = set()
        """The tasks that were executed, which keepers see before that is final."""
        self._listed: dict[DueCall, int] = {}
        deployed = [self._deploy(at, terms) for at in CHAINS]
        deployed = [(env, self._described(at, spec)) for at, (env, spec) in enumerate(deployed)]
        super().__init__([Chain(*one, Fraction(1), final_s) for one in deployed])
        if insurance:
            self.fund(HUB, self.insurance, insurance * USD)
        for at, chain in enumerate(self.chains):
            self.fund(at, self.id("saver"), SAVINGS * USD)
            chain.close()

    def _deploy(self, at: int, terms: Terms) -> tuple[Swift, ChainSpec]:
        """Return a chain with its contracts."""
        return deploy(at + 1, "", (ETH_USD, BTC_USD, USDC), terms)

    def _described(self, at: int, spec: ChainSpec) -> ChainSpec:
        """Return a chain's entry in the descriptor."""
        return spec

    def _parameters(self) -> Parameters:
        return self._govern(super()._parameters())

    def _marks(self) -> dict[bytes, int]:
        prices = {ETH_USD: self.price, BTC_USD: self.btc_price, USDC: self.usdc}
        return {at: int(price * E8) for at, price in prices.items() if at not in self.unobserved}

    def _readings(self, at: int) -> list[SeenPrice]:
        return [
            replace(seen, price_e8=int(own * E8))
            if (own := self.feed_prices.get((at, seen.market)))
            else seen
            for seen in super()._readings(at)
        ]

    def copy(self) -> Self:
        """Return a network with the same past and its own future."""
        immutable: list[object] = [self.network, self.parameters, self.setting, self.snapshot]
        for chain in self.chains:
            immutable += [chain.spec, chain.table, *chain.blocks]
        return deepcopy(self, {id(value): value for value in immutable})

    # --- time

    def let_pass(self, seconds: int, *, fill: bool = True) -> None:
        """Make one block on each chain, and one view."""
        self.now += seconds
        for at, chain in enumerate(self.chains):
            chain.go_on(self.now)
            self._publish(at)
            if fill:
                self._fill(at)
        self._view()
        self._keep()
        if fill:
            self._fill_quoted()
        for at in CHAINS if self.does_upkeep else ():
            self._upkeep(at)
        board = breakers.decode(self.snapshot.state.rules["breakers"]).board
        self.trips |= {trip.rule.name for trip in board}

    @contextmanager
    def reverted(self, at: int) -> Iterator[None]:
        """At the end, replace a chain's blocks since now by empty ones."""
        chain, ordered, paid_in = self.chains[at], set(self.ordered), self.paid_in.copy()
        fork_point, first = chain.env.fork_point(), chain.env.block
        before = chain.table, list(chain.recent), set(chain.voted)
        triggers = set(self.triggers)
        yield
        assert chain.final(self.now).number < first, "a final block cannot be reverted"
        chain.env.revert_to(fork_point)
        chain.table, chain.recent, chain.voted = before
        chain.blocks = [entry for entry in chain.blocks if entry[0].number < first]
        chain.blocks.append(chain._block(first, chain.env.now - chain.env.block + first, before[0]))
        self.ordered |= ordered
        self.triggers |= triggers
        if at == HUB:
            self.paid_in = paid_in

    def _publish(self, at: int) -> None:
        marks = {seen.market: seen.price_e8 for seen in self._readings(at)}
        for market, (feed, _) in FEEDS.items():
            if (at, feed) not in self.stale and market in marks:
                self.send(at, feed, "set_answer", marks[market], sender="deployer")

    def _upkeep(self, at: int) -> None:
        """Send the calls that the members' duty lists, each as often as that duty would."""
        chain = self.chains[at]
        (final, table), env, spec = chain.blocks[0], chain.env, chain.spec
        block = IndexedBlock(
            number=final.number, hash=final.hash, timestamp=final.timestamp, table=table
        )
        view = (self.setting, self.snapshot, spec)
        listed = *market_calls(*view, table), *upkeep_calls(*view, {spec.id: block})
        for due in (*listed, *self.wind_downs(at)):
            if self.now < self._listed.setdefault(due, self.now) + KINDS[due.function].every_s:
                continue
            self._listed[due], check = self.now, due.check
            with suppress(Reverted):
                if not (check and check.data) or check.passes(
                    env.send(due.to, check.data, env.actor("anyone"))[0]
                ):
                    self.submit(at, Call(due.chain, due.to, due.data))

    def wind_downs(self, at: int) -> list[DueCall]:
        """Return the wind-downs that members list at a chain's head."""
        chain = self.chains[at]
        listing = WindDowns(chain.spec)
        listing.update(self.snapshot.book, self._readings(at), self.now)
        return list(listing.calls(VenueHead(chain.spec, chain.table, {})))

    def wait(self, periods: int = 1) -> None:
        """Let finality periods pass, with the liquidations that become due."""
        for seconds in (5, self.final_s + 5) * periods:
            self.let_pass(seconds)
            self.liquidate()

    def settle(self) -> None:
        """Wait until credits have expired and results are paid."""
        for _ in range(4):
            self.wait()
            self.let_pass(700)

    def move_to(self, price: float, most: float = 0.03) -> None:
        """Move the price by at most a share in each finality period."""
        while self.price != price:
            self.price = max(self.price * (1 - most), min(self.price * (1 + most), price))
            self.let_pass(300)
            self.wait()

    def liquidate(self) -> None:
        """Bid for the open tasks, and let the winners execute their awards."""
        bids = [
            Bid(task.target.subject, max(task.reserve, int(task.bonus * self.bid_share)))
            for task in self.auctions.tasks
            if self._is_confirmed(task)
        ]
        if not bids or not self.bid(dict.fromkeys(FOUNDERS, bids)):
            return
        decisions = {decision.leaf: decision for decision in self.snapshot.decisions}
        awards = [award for award in self.auctions.awards if award.leaf in decisions]
        self.let_pass(4)
        for award in awards:
            decision, winner = decisions[award.leaf], self.council.bonded[award.ranks[0]]
            call = self.award_call(decision, self.id(winner))
            at = decision.chain - 1
            payees = (self.id(winner), self.read(at, "pot"))
            before = sum(self.read(at, "realised", payee) for payee in payees)
            position = (award.task.target.account, award.task.target.market)
            size = self.read(at, "position", *position)[0]
            if not self.submit(at, call, winner):
                closed = abs(size - self.read(at, "position", *position)[0])
                if is_complete(closed, award.task.size):
                    self._closed.add(award.task.id)
                self.awards.append(award)
                if closed:
                    self.reduced.add(award.task.target.account)
                after = sum(self.read(at, "realised", payee) for payee in payees)
                self.bonuses[award.leaf] = (after - before) / USD

    def _is_confirmed(self, task: LiquidationTask) -> bool:
        """Return whether keepers bid for a task, as `DeleveragingChecks` decides."""
        target = task.target
        if task.pool != target.chain or self.network.contracts_on(target.chain).award_names_price:
            return self._closed.issuperset(task.awaits)
        if self.snapshot.book.is_unhealthy(target.account):
            return True
        feed = self.chains[target.chain - 1].env.call(FEEDS[target.market][0], "latestAnswer")
        return is_near(feed.value, self.snapshot.state.prices[target.market].price_e8)

    # --- transactions

    def must(
        self, at: int, name: str, function: str, *args: object, sender: str = "anyone"
    ) -> None:
        """Send a transaction that the contract has to accept."""
        refused = self.send(at, name, function, *args, sender=sender)
        assert not refused, refused

    def put(self, who: str, dollars: float) -> None:
        """Deposit new dollars on the hub."""
        self.fund(HUB, self.id(who), int(dollars * USD))
        self.paid_in[who] += dollars

    def lend(self, at: int, who: str, dollars: int) -> None:
        """Deposit new dollars, and ask to lend them to a pool."""
        self.put(who, dollars)
        self.must(at, "House", "lend", 0, dollars * USD, sender=who)

    def leave(self, at: int, who: str) -> None:
        """Ask to redeem all shares of a pool."""
        self.must(at, "House", "leave", 0, PPM, sender=who)

    def credit(self, at: int, who: str, notional: float) -> None:
        """Request the credit for a position's margin and fee."""
        limit = int(abs(notional) * 0.0507 * USD) + 2 * FILL_FEE
        self.must(at, "Perps", "request_credit", 0, limit, sender=who)

    def open(self, at: int, who: str, notional: float) -> None:
        """Order a long in ETH, or a short if the notional is negative."""
        self.must(at, "Perps", "order", 0, ETH_USD, self.units(notional), False, 0, sender=who)
        self.ordered.add((at, who))

    def enter(self, *positions: tuple[int, str, float]) -> None:
        """Deposit the least collateral for each (chain, person, notional), and open it."""
        for at, who, notional in positions:
            self.put(who, self.ratio * abs(notional))
            self.credit(at, who, notional)
        self.wait(2)
        for position in positions:
            self.open(*position)
        self.wait()

    def close(self, at: int, who: str) -> None:
        """Order the close of a position in ETH, if there is one."""
        self.order(at, who, self.size(at, who), closes=True)

    def trade_leg(
        self, at: int, who: str, size: int, *, opens: bool = True, index: int = 0
    ) -> FlowLeg:
        """Return a flow's leg that opens or reduces a position in ETH."""
        env, side = self.chains[at].env, (1 if size > 0 else 2) if opens else 0
        head = (
            self.chains[at].spec.id,
            env.at["Escrow"],
            env.actor(who),
            env.at["DevToken"],
            abs(size),
        )
        return FlowLeg(*head, bytes([side]) + bytes(31), 0, env.at["Perps"], ETH_USD, index)

    def lock(self, *legs: tuple[str, FlowLeg]) -> bytes:
        """Lock each (payer, leg) of one flow, and return the flow's id."""
        flow, refused = self.try_lock(*legs)
        assert not refused, refused
        return flow

    def try_lock(self, *legs: tuple[str, FlowLeg]) -> tuple[bytes, str]:
        """Return the same, and why the first leg that was not locked was refused."""
        self.counts["flows"] += 1
        terms = FlowTerms(self.network.hub, self.counts["flows"], 0, self.now + 300)
        hashes = [leg.hash for _, leg in legs]
        refused = ""
        for who, leg in legs:
            args = (terms.struct, merkle_root(hashes), merkle_proof(hashes, leg.index), leg.struct)
            refused = refused or self.send(leg.chain - 1, "Escrow", "prepare", *args, sender=who)
        return terms.flow_id(NETWORK, hashes), refused

    def pay(self, flow: bytes, who: str, leg: FlowLeg) -> str:
        """Execute or refund a leg; return why that failed, or an empty string."""
        self.ordered.add((leg.chain - 1, who))
        return self.send(leg.chain - 1, "Escrow", "pay", flow, leg.struct)

    def withdraw_most(self, *people: str, halvings: int = 8) -> None:
        """Withdraw on the hub as much as keepers release, by requests that halve."""
        balances = {who: self.balance(HUB, self.id(who)) for who in people}
        for halved in range(halvings + 1):
            for who, balance in balances.items():
                self.ask(HUB, who, min(balance >> halved, self.balance(HUB, self.id(who))))
            self.wait(2)
        for who in people:
            self.ask(HUB, who, 1)  # a refused request would stay open
        self.wait(2)

    def cash_out(self, *people: str) -> float:
        """Withdraw all balances, and return the gain in the people's wallets."""
        for who in people:
            for at in CHAINS:
                self.ask(at, who, self.balance(at, self.id(who)))
        self.wait(3)
        return self.cash(*people) - sum(self.paid_in[who] for who in people)

    # --- readings

    def read(self, at: int, function: str, *args: object) -> Any:
        return self.chains[at].env.call("Perps", function, *args).values[0]

    def units(self, notional: float) -> int:
        """Return the size of a position in ETH at the current price."""
        return int(notional * E8 / self.price)

    def position(self, at: int, who: str) -> int:
        """Return the signed size of a position in ETH."""
        return int(self.read(at, "position", self.id(who), ETH_USD)[0])

    def open_gains(self, at: int, *people: str) -> float:
        """Return the unrealised result of the people's positions, as the venue computes it."""
        return sum(int(self.read(at, "exposure", self.id(who))[2]) for who in people) / USD

    def tokens(self, account: bytes) -> float:
        """Return an account's dollars in all vaults."""
        return sum(self.balance(at, account) for at in CHAINS) / USD

    def pool_id(self, at: int) -> bytes:
        """Return the account of a venue's pool."""
        return pool_account(self.network, self.chains[at].spec.id)

    def pool(self, at: int) -> float:
        """Return a pool's dollars in all vaults."""
        return self.tokens(self.pool_id(at))

    def cash(self, *people: str) -> float:
        """Return the dollars in the people's wallets."""
        return sum(self.wallet(at, who) for at in CHAINS for who in people) / USD

    def margin(self, who: str) -> AccountMargin:
        """Return the rules' margin of an account."""
        return self.snapshot.margins[self.id(who)]


def played_once[AnyEconomy: Economy](play: Callable[..., AnyEconomy]) -> Callable[..., AnyEconomy]:
    """Decorate a common beginning of tests, so that each gets a copy of one network.

    A test that patches the rules must not use it.
    """
    played = cache(play)
    return lambda *args, **options: played(*args, **options).copy()
