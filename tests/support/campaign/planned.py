"""An `Economy` with the plan that `keeper network new` writes for Ethereum, Arbitrum and Base.

It has that plan's parameters, venue terms and tokens, four founders with bonds of 4 ETH, and
finality in steps. Ether has three feeds. No endpoint is contacted.
"""

import subprocess
import sys
import tempfile
from dataclasses import replace
from functools import cache
from pathlib import Path

from keeper.chain.index.observation import SeenPrice
from keeper.common.hashing import keccak
from keeper.common.units import PPM, ChainId
from keeper.contracts.quotes import QUOTE_S
from keeper.contracts.records.ledger import decode
from keeper.contracts.records.positions import LEDGER_STATE
from keeper.contracts.releases import CURRENT_VERSION
from keeper.network.deploy import network_plan, plan_parameters
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.creation import ORDER_DELAY_S
from keeper.settings.network import ChainSpec, Feed
from keeper.settings.parameters import Parameters
from tests.support.campaign.chains import HOUR, USDC, WETH, Terms
from tests.support.campaign.economy import DEPLOYED, HUB, LARGE, SLOW_S, SMALL, Economy
from tests.support.chains.finality_steps import ETHEREUM_STEPS
from tests.support.contracts import E8, ETH_USD, ETHER, USD

FIRST_PRICE = 3_000
PUBLIC_CHAINS = (ChainId(1), ChainId(42161), ChainId(8453))
FEED_TERMS = {HUB: (HOUR, 0), SMALL: (1_755, 1_500), LARGE: (1_200, 1_500)}
"""(heartbeat, threshold) of each chain's feed of ether."""


@cache
def planned_parameters() -> Parameters:
    """Return the parameters of a new plan, on the chains 1 to 3."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "net.toml")
        options = [f"--chain={chain}=http://127.0.0.1:1" for chain in PUBLIC_CHAINS]
        command = [str(Path(sys.executable).with_name("keeper")), "network", "new", str(path)]
        subprocess.run([*command, *options], check=True, capture_output=True)
        plan = replace(network_plan.read(path), native_e8=FIRST_PRICE * E8)
    timings = {at: BlockTiming(12_000 if at == plan.hub else 2_000, SLOW_S) for at in PUBLIC_CHAINS}
    made = plan_parameters.parameters(plan, timings)
    chains = tuple(
        replace(made.margin.chain_of[public], chain=ChainId(own))
        for own, public in enumerate(PUBLIC_CHAINS, start=1)
    )
    return replace(made, margin=replace(made.margin, chains=chains))


class PlannedEconomy(Economy):
    """See the module. "lender" has `pool` dollars in the pool LARGE, and insurance is empty."""

    founder_bond = 4 * ETHER

    def __init__(self, pool: int = 3_000_000, version: int = CURRENT_VERSION) -> None:
        self.stalled: dict[int, int] = {}
        """Chain → the time after which it makes blocks, but finalizes none."""
        self.unreadable: set[int] = set()
        """The chains whose feed of ether gives members no answer."""
        self._stopped: dict[tuple[int, bytes], int] = {}
        """(chain, market) → the time of a stopped feed's last round."""
        initial_ppm = planned_parameters().margin.market_of[ETH_USD].credit_ppm
        self.venue_ratio = initial_ppm / PPM
        terms = Terms(
            DEPLOYED.hourly_limit,
            feed_age_s=4_800,
            threshold_ppm=1_500,
            skew_scale=10**16 // FIRST_PRICE,
            fill_fee=DEPLOYED.fill_fee,
            order_delay_s=30 if version == 6 else ORDER_DELAY_S,
            version=version,
            initial_ppm=(initial_ppm,),
            lists_weth=True,
        )
        super().__init__(insurance=0, terms=terms, govern=lambda _: planned_parameters())
        self.price, self.report_delay_s = FIRST_PRICE, 8
        self.final_s = ETHEREUM_STEPS.lag_s + ETHEREUM_STEPS.step_s
        self.lend(LARGE, "lender", pool)
        self.wait(4)

    def _described(self, at: int, spec: ChainSpec) -> ChainSpec:
        ether = next(feed.address for feed in spec.feeds if feed.market == ETH_USD)
        feeds = [Feed(USDC, keccak(USDC)[:20], 24 * HOUR), Feed(WETH, ether, FEED_TERMS[at][0])]
        traded = [] if at == HUB else [Feed(ETH_USD, ether, *FEED_TERMS[at])]
        return replace(spec, feeds=(*traded, *feeds))

    def _marks(self) -> dict[bytes, int]:
        prices = {ETH_USD: self.price, WETH: self.price, USDC: self.usdc}
        return {market: int(price * E8) for market, price in prices.items()}

    def _readings(self, at: int) -> list[SeenPrice]:
        listed = {feed.market for feed in self.chains[at].spec.feeds}
        listed -= {ETH_USD, WETH} if at in self.unreadable else set()
        return [
            replace(seen, published_at=self._stopped.get((at, seen.market), self.now))
            for seen in super()._readings(at)
            if seen.market in listed
        ]

    def let_pass(self, seconds: int, *, fill: bool = True) -> None:
        """Make one block on each chain, and one view."""
        now = self.now + seconds
        for at, chain in enumerate(self.chains):
            chain.final_s = max(int(ETHEREUM_STEPS.age_s(now)), now - self.stalled.get(at, now))
        super().let_pass(seconds, fill=fill)

    def pass_hours(self, hours: float, move: float = 0, step: float = 2) -> None:
        """Move the price evenly by a share. Members liquidate after each step of some hours."""
        for _ in range(round(hours / step)):
            self.price *= (1 + move) ** (step / hours)
            self.let_pass(int(HOUR * step) - 10)
            self.let_pass(10)
            self.liquidate()

    def depeg(self, price: float) -> None:
        """Let USDC fall to a price, by three cents in ten minutes."""
        while self.usdc > price:
            self.usdc = max(price, self.usdc - 0.03)
            self.let_pass(600)
            self.liquidate()

    def stop_feed(self, at: int = LARGE) -> None:
        """Let one chain's feed of ether publish nothing more."""
        feeds = (at, ETH_USD), (at, WETH)
        self.stale, self.feed_prices = {(at, "ETH feed")}, dict.fromkeys(feeds, self.price)
        self._stopped = dict.fromkeys(feeds, self.now)

    def resume_feed(self) -> None:
        """Let every feed publish the true price again."""
        self.stale, self.feed_prices, self._stopped = set(), {}, {}

    # --- transactions

    def put_weth(self, who: str, dollars: float) -> None:
        """Deposit new WETH on the hub."""
        env, amount = self.chains[HUB].env, int(dollars / self.price * ETHER)
        env.call("WETH", "mint", env.actor("anyone"), amount)
        env.call("WETH", "approve", env.at["Vault"], amount)
        self.must(HUB, "Vault", "deposit_for", self.id(who), env.at["WETH"], amount)
        self.paid_in[who] += dollars

    def credit(self, at: int, who: str, notional: float) -> None:
        """Request the credit for a position's margin, fee and spread."""
        limit = int((abs(notional) * (self.venue_ratio + 0.001) + 1) * USD)
        self.must(at, "Perps", "request_credit", 0, limit, sender=who)

    def start(self, *positions: tuple[str, float], at: int = LARGE) -> None:
        """Open each (person, notional) with the collateral that it has, and wait for finality."""
        for who, notional in positions:
            self.credit(at, who, 1.02 * notional)
        self.wait()
        for _ in range(2):
            self.let_pass(5)
        for who, notional in positions:
            self.open(at, who, notional)
        self.fill_orders()
        self.wait()

    def close_all(self, *people: str) -> None:
        """Close the people's positions at both venues."""
        for who in people:
            self.close(SMALL, who)
            self.close(LARGE, who)
        self.fill_orders()

    def fill_orders(self) -> None:
        """Wait until the pending orders have ended."""
        self.let_pass(4)
        if self.ordered:
            self.let_pass(QUOTE_S)

    # --- readings

    def weth(self, account: bytes) -> float:
        """Return the dollar value of an account's WETH."""
        env = self.chains[HUB].env
        amount = int(env.call("Vault", "balance_of", account, env.at["WETH"]).value)
        return amount * self.price / ETHER

    def gain(self, *people: str) -> float:
        """Return the people's tokens in vaults and wallets, less their deposits. USDC is $1."""
        held = sum(self.tokens(account) + self.weth(account) for account in map(self.id, people))
        return held + self.cash(*people) - sum(self.paid_in[who] for who in people)

    def shares(self, at: int, who: str) -> int:
        pool = decode(self.snapshot.state.rules[LEDGER_STATE]).pool_shares[self.chains[at].spec.id]
        return pool.lenders[self.id(who)].shares if self.id(who) in pool.lenders else 0
