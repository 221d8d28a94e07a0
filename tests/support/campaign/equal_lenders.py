"""The economic properties "equal lenders" and "wind-down", at feeds that stop.

A token's only feed stops, a leader omits that token's price, or the venue's feed stops while two
others go on. Meanwhile one lender leaves and another joins. Both must get the same value per share
as a lender who stays, in time. An owner that is long and short winds down its loser as early as the
venue allows, and must gain nothing. All tokens count at their true prices.
"""

from dataclasses import dataclass, replace
from enum import StrEnum, auto
from random import Random

from keeper.chain.index.observation import SeenPrice
from keeper.common.hashing import keccak
from keeper.common.units import symbol
from keeper.contracts.records.ledger import decode
from keeper.contracts.records.perps import FEED_RETIRED_S
from keeper.contracts.records.pool import PoolShares
from keeper.contracts.records.positions import LEDGER_STATE
from keeper.contracts.releases import CURRENT_VERSION
from keeper.settings.network import ChainSpec, Feed, Token
from keeper.settings.parameters import Parameters
from tests.support.campaign.chains import HOUR, Terms
from tests.support.campaign.economy import DEPLOYED, HUB, LARGE, played_once
from tests.support.campaign.feeds import FeedEconomy
from tests.support.chains.revm_chain import Swift
from tests.support.contracts import E8, ETH_USD, ETHER, USD

WETH = symbol("WETH")
VENUE_FEED = LARGE, ETH_USD
TOKEN_FEED = HUB, WETH
LENT = 3_000_000
"""The dollars of each of the leaver, the stayer and the newcomer."""
TOLERANCE = 0.001
OWNER = ("long", "short")
WINDS_DOWN = 6
"""The last contract version whose keepers leave the positions at a stopped feed to `wind_down`."""


class Fault(StrEnum):
    """What goes wrong."""

    STALE_TOKEN = auto()
    LYING_LEADER = auto()
    STOPPED_VENUE = auto()


class LendingEconomy(FeedEconomy):
    """A network whose market has three feeds. The hub also lists WETH, with one feed of its own.

    Positions pay no borrowing fee, which a lender who stays would rightly earn alone.
    """

    def __init__(self, version: int) -> None:
        self.token_price = 2_000.0
        self.stopped_at: dict[tuple[int, bytes], int] = {}
        """(chain, market) → the time of the last round of a feed that has stopped."""
        self.is_switched_off = False
        """The venue's feed gives no answer at all."""
        super().__init__(3, replace(DEPLOYED, version=version))
        self.does_upkeep = True

    def _parameters(self) -> Parameters:
        base = super()._parameters()
        free = replace(base.clearing, borrowing_kink_rate_ppm=0, borrowing_max_rate_ppm=0)
        return replace(base, clearing=free)

    def _deploy(self, at: int, terms: Terms) -> tuple[Swift, ChainSpec]:
        env, spec = super()._deploy(at, terms)
        weth = Token(WETH, env.deploy("DevToken", "Ether", "WETH", 18, alias="WETH"), 18)
        return env, replace(spec, tokens=(*spec.tokens, weth)) if at == HUB else spec

    def _described(self, at: int, spec: ChainSpec) -> ChainSpec:
        feeds = [replace(feed, heartbeat_s=1_200) for feed in super()._described(at, spec).feeds]
        feeds += [Feed(WETH, keccak(WETH)[:20], 1_200)] * (at == HUB)
        return replace(spec, feeds=tuple(feeds))

    def _marks(self) -> dict[bytes, int]:
        return super()._marks() | {WETH: int(self.token_price * E8)}

    def _readings(self, at: int) -> list[SeenPrice]:
        return [
            replace(seen, published_at=self.stopped_at.get((at, seen.market), seen.published_at))
            for seen in super()._readings(at)
            if at == HUB or seen.market != WETH
            if not (self.is_switched_off and (at, seen.market) == VENUE_FEED)
        ]

    def stop(self, feed: tuple[int, bytes]) -> None:
        """Let a feed publish nothing after its present round."""
        self.stopped_at[feed] = self.now
        self.feed_prices[feed] = self.price if feed == VENUE_FEED else self.token_price
        if feed == VENUE_FEED:
            self.stale.add((LARGE, "ETH feed"))

    def switch_off(self) -> None:
        """Let the venue's stopped feed give no answer, which begins its three days again."""
        self.must(LARGE, "ETH feed", "set_answer", 0, sender="deployer")
        self.is_switched_off = True

    def resume(self) -> None:
        """Let all feeds publish, and all leaders tell the truth."""
        self.is_switched_off = False
        self.stopped_at, self.feed_prices, self.stale, self.omitted = {}, {}, set(), set()

    def touch_last_price(self) -> None:
        """Move the price to the stopped venue's last one for seven minutes, and then back."""
        away, last = self.price, self.feed_prices[VENUE_FEED]
        for minute in range(1, 18):
            self.price = away + (last - away) * min(minute, 10) / 10
            self.let_pass(60)
        self.move_to(away, most=0.04)
        for _ in range(20):
            self.let_pass(60)

    def let_retire(self) -> None:
        """Advance to the last second in which the venue refuses `wind_down`."""
        self.let_pass(self.stopped_at[VENUE_FEED] + FEED_RETIRED_S - self.now)

    def wind_down_first(self, who: str) -> None:
        """Let an owner wind its position down in the next block, before the members act."""
        self.does_upkeep = False
        self.let_pass(1)
        self.must(LARGE, "Perps", "wind_down", self.id(who), ETH_USD, sender=who)
        self.does_upkeep = True

    def give_token(self, dollars: float) -> None:
        """Add WETH to the pool, as a loser's payment does."""
        env, amount = self.chains[HUB].env, int(dollars / self.token_price * ETHER)
        env.call("WETH", "mint", env.actor("anyone"), amount)
        env.call("WETH", "approve", env.at["Vault"], amount)
        self.must(HUB, "Vault", "deposit_for", self.pool_id(LARGE), env.at["WETH"], amount)

    @property
    def pool_shares(self) -> PoolShares:
        ledger = decode(self.snapshot.state.rules[LEDGER_STATE])
        return ledger.pool_shares[self.chains[LARGE].spec.id]

    def holds(self, who: str) -> float:
        """Return the true value of a person's tokens in the vaults."""
        env = self.chains[HUB].env
        coins = env.call("Vault", "balance_of", self.id(who), env.at["WETH"]).value
        return float(self.tokens(self.id(who)) + coins * self.token_price / ETHER)

    def result(self, who: str) -> float:
        """Return a trader's realised result, and its open one at the true price."""
        size, quote, _ = self.read(LARGE, "position", self.id(who), ETH_USD)
        realised = self.read(LARGE, "realised", self.id(who))
        return float((realised + quote) / USD + size * self.price / E8)


@played_once
def lent(notional: int, version: int = CURRENT_VERSION) -> LendingEconomy:
    """Return a network with two equal lenders, a long, and an owner of a long and a short."""
    net = LendingEconomy(version)
    for who in ("leaver", "stayer"):
        net.lend(LARGE, who, LENT)
    net.settle()
    sizes = {"trader": notional, "long": notional, "short": -notional}
    for who in sizes:
        net.put(who, notional)
    net.enter(*((LARGE, who, size) for who, size in sizes.items()))
    assert all(net.position(LARGE, who) for who in sizes)
    return net


@dataclass(frozen=True)
class Story:
    """One course of events.

    Args:
        move: the change of the true price after the feed has stopped.
        token_share: the pool's WETH, as a share of its dollars.
        notional: the dollars of each of the three positions.
        resumes_after_s: when the fault ends; 0 for never.
        returns: how often the price returns to a stopped venue's last one while the lenders wait.
        off_after_s: when a stopped venue's feed is switched off for good; 0 for never.
    """

    fault: Fault
    move: float = 0
    token_share: float = 0
    notional: int = 100_000
    resumes_after_s: int = 0
    returns: int = 0
    off_after_s: int = 0


@dataclass(frozen=True)
class Gains:
    """The results of a story, in dollars.

    Args:
        stayer: what the lender who stays gets in the end.
        leaver: how much more the leaver has.
        newcomer, owner: their gains. The pool earns nothing after the newcomer's request.
        unserved: the lenders whose requests have not ended 80 minutes after their cause.
    """

    stayer: float
    leaver: float
    newcomer: float
    owner: float
    unserved: tuple[str, ...]


def gains_in(story: Story) -> Gains:
    """Play a story, after which everybody leaves."""
    net = lent(
        story.notional, WINDS_DOWN if story.fault is Fault.STOPPED_VENUE else CURRENT_VERSION
    )
    if story.token_share:
        net.give_token(2 * LENT * story.token_share)
        net.wait()
    began = _begin(net, story)
    net.leave(LARGE, "leaver")
    net.lend(LARGE, "newcomer", LENT)
    net.wait(4)
    for _ in range(story.returns):
        net.touch_last_price()
    is_retired = not 0 < story.resumes_after_s <= FEED_RETIRED_S
    if story.off_after_s:
        net.let_pass(began + story.off_after_s - net.now)
        net.switch_off()
        for _ in range(FEED_RETIRED_S // (2 * HOUR) + 3):
            net.let_pass(2 * HOUR - 10)
            net.let_pass(10)
    elif story.fault is Fault.STOPPED_VENUE and is_retired:
        net.let_retire()
        net.wind_down_first("short" if story.move > 0 else "long")
        net.let_pass(4)
    net.let_pass(max(5, began + (story.resumes_after_s or 3 * HOUR) - net.now))
    if story.resumes_after_s:
        net.resume()
    net.wait(5)
    shares = net.pool_shares
    waiting = {
        "leaver": shares.shares_of(net.id("leaver")),
        "newcomer": shares.unpriced_deposits(net.id("newcomer")),
    }
    owner = sum(map(net.result, OWNER))
    stayer, newcomer = _leave_together(net)
    unserved = tuple(who for who, waits in waiting.items() if waits)
    return Gains(stayer, net.holds("leaver") - stayer, newcomer - LENT, owner, unserved)


def _begin(net: LendingEconomy, story: Story) -> int:
    """Cause the fault, make the whole price move, and return when the fault began."""
    began = net.now
    if story.fault is Fault.LYING_LEADER:
        net.omitted = {WETH}
    elif story.fault is Fault.STALE_TOKEN:
        net.stop(TOKEN_FEED)
        net.token_price *= 1 + story.move
        net.let_pass(HOUR // 2)
    else:
        net.stop(VENUE_FEED)
        net.move_to(net.price * (1 + story.move), most=0.04)
    return began


def _leave_together(net: LendingEconomy) -> tuple[float, float]:
    """Return what the stayer and the newcomer get once all positions are closed at true prices.

    A feed that stops at the true price closes them without the fee that only those two would earn.
    """
    net.resume()
    if any(net.position(LARGE, who) for who in ("trader", *OWNER)):
        net.let_pass(5)
        net.stop(VENUE_FEED)
        net.let_retire()
        net.let_pass(1)
        for who in ("trader", *OWNER):
            net.send(LARGE, "Perps", "wind_down", net.id(who), ETH_USD)
        net.resume()
    net.wait(2)
    for who in ("stayer", "newcomer"):
        net.leave(LARGE, who)
    net.settle()
    net.wait(2)
    return net.holds("stayer"), net.holds("newcomer")


class EqualLendersRun:
    """One seed's story. `play` returns each violated property with a detail."""

    def __init__(self, seed: int) -> None:
        draw, fault = Random(seed), list(Fault)[seed % len(Fault)]
        move = draw.choice([-0.08, -0.006, 0.006, 0.08])
        if fault is Fault.STOPPED_VENUE:
            ends_s = draw.choice([0, 6 * HOUR, FEED_RETIRED_S + 60, FEED_RETIRED_S + 24 * HOUR])
            share, returns = draw.choice([0, 0.15]), draw.choice([0, 3])
            off_s = 0 if ends_s else draw.choice([0, 12, 48, 70]) * HOUR
            self.story = Story(fault, move, share, 2_000_000, ends_s, returns, off_s)
        else:
            share, ends_s = draw.choice([0.005, 0.15]), draw.choice([0, 3 * HOUR // 2, 4 * HOUR])
            self.story = Story(fault, move, share, resumes_after_s=ends_s)

    def play(self) -> dict[str, str]:
        """Compare everybody's dollars."""
        gains, violated = gains_in(self.story), {}
        if gains.unserved or max(abs(gains.leaver), abs(gains.newcomer)) > TOLERANCE * LENT:
            violated["equal lenders"] = f"{gains} in {self.story}"
        if gains.owner > 0:
            violated["wind-down"] = f"{gains} in {self.story}"
        return violated
