"""A venue with two markets, a breaker and a sequencer, at which one trader is long 10 ETH."""

from dataclasses import dataclass
from itertools import count
from typing import Any

from keeper.common.units import PPM
from keeper.contracts import leaves
from keeper.margin.breaker import BreakerLevel, RestrictedAction
from tests.support import contracts
from tests.support.contracts import BTC_USD, E8, ETH_USD, USD, ContractEnv, Receipt, account_id

ETH = 0
BTC = 1
MARKETS = (ETH_USD, BTC_USD)
FEEDS = ("ETH feed", "BTC feed")
BELOW = 0
ABOVE = 1
DELAY_S = 90
MAX_AGE_S = 3_600
GRACE_S = 1_800
THRESHOLD_PPM = 1_500
FILL_FEE = 100_000


def terms(dollars: float, share_ppm: int = PPM) -> int:
    return share_ppm << 64 | round(dollars * E8)


@dataclass(frozen=True)
class Fill:
    """The end of an order, in whole units and dollars. A cancelled one has only its reason."""

    size: float = 0
    price: float = 0
    cancelled: str = ""


RENEWED = Fill()
"""A flow's order that had no price, and has become due again."""


class TwoMarketVenue:
    """Ether is at $2,000 and bitcoin at $60,000. An actor stands for the escrow.

    A call that the venue refuses raises `Reverted`.
    """

    def __init__(self, env: ContractEnv) -> None:
        self.env = env
        self.owner = env.actor("trader")
        self.account = account_id(self.owner)
        self._nonces = count(1)
        self.due: dict[str, Any] = {}
        """The last `Due` event of the trader."""
        self._deploy()
        contracts.back_house(env)
        contracts.give_credit(env, "trader", 100_000 * USD)
        self.open(10)
        self.quote(2_000)
        self.publish(2_000)
        self.publish(60_000, BTC)

    def _deploy(self) -> None:
        env = self.env
        sequencer = env.deploy("DevFeed", "uptime", 0, alias="Sequencer")
        env.mine(1, GRACE_S)
        env.deploy("Awards", env.at["Snapshots"])
        arguments = contracts.perps_args(
            env,
            markets=[(*row[:-2], THRESHOLD_PPM, row[-1]) for row in contracts.perps_markets(env)],
            order_delay=DELAY_S,
            fill_fee=FILL_FEE,
            sequencer=sequencer,
            escrow=env.actor("escrow"),
        )
        env.deploy("Perps", *arguments)
        governor = env.actor("governor")
        env.deploy("Breaker", env.at["Snapshots"], governor, *contracts.BREAKER_STEPS)
        env.call("Perps", "bind", env.at["Breaker"], sender="deployer")
        env.call("Awards", "bind", env.at["Perps"], sender="deployer")

    def call(self, function: str, *args: object, sender: str = "stranger") -> Receipt:
        receipt = self.env.call("Perps", function, *args, sender=sender)
        self.due = next(iter(self.env.events(receipt, "Perps", "Due")), self.due)
        return receipt

    def as_owner(self, function: str, *args: object) -> Receipt:
        return self.call(function, 0, *args, sender="trader")

    def as_escrow(self, function: str, market: int, size: float, *args: object) -> None:
        leg = self.owner, 0, MARKETS[market], round(size * E8)
        self.call(function, *leg, *args, sender="escrow")

    def open(
        self, size: float, market: int = ETH, *, limit: int = 0, below: int = 0, above: int = 0
    ) -> None:
        triggers = [[below, above]] if below or above else []
        self.as_owner("order", MARKETS[market], round(size * E8), False, limit * E8, *triggers)

    def close(self, size: float, market: int = ETH, *, limit: int = 0) -> None:
        self.as_owner("order", MARKETS[market], round(size * E8), True, limit * E8)

    def set_trigger(self, side: int, wanted: int, market: int = ETH) -> Receipt:
        return self.as_owner("set_trigger", 2 * market + side, wanted)

    def fire(self, side: int = BELOW, market: int = ETH) -> None:
        self.call("trigger", self.account, 2 * market + side)

    def publish(self, dollars: float, market: int = ETH, *, after_s: int = DELAY_S + 1) -> None:
        self.env.mine(1, after_s)
        self.env.call(FEEDS[market], "set_answer", round(dollars * E8), sender="deployer")

    def fill(self, after_s: int = 0) -> Fill:
        self.env.mine(1, after_s)
        return self._ended(self.call("fill", self.account, b"\1" * 32))

    def vote(self, dollars: float) -> tuple[Any, ...]:
        """Return the members' quote for the order that became due last."""
        return contracts.vote_quote(self.env, self.due, round(dollars * E8))

    def fill_quoted(self, quote: tuple[Any, ...]) -> Fill:
        return self._ended(self.call("fill_quoted", self.account, b"\1" * 32, *quote))

    def quote(self, dollars: float) -> Fill:
        """End the due order at a quote of this price."""
        return self.fill_quoted(self.vote(dollars))

    def _ended(self, receipt: Receipt) -> Fill:
        if not (events := self.env.events(receipt, "Perps", "Filled")):
            return RENEWED
        (event,) = events
        if not event["size"]:
            return Fill(cancelled=event["why"].rstrip(b"\0").decode())
        return Fill(size=event["size"] / E8, price=event["price"] / E8)

    def set_level(self, level: BreakerLevel, scope: bytes = ETH_USD, until: int = 0) -> None:
        """Set the level of openings, as keepers do."""
        fields = scope, int(RestrictedAction.INCREASE), int(level), next(self._nonces), until
        leaf = leaves.BREAKER_CHANGE.leaf(*self.env.place("Breaker"), *fields)
        sealed = self.env.seal(leaf)
        if level == BreakerLevel.CURSED:
            sealed = contracts.keep_root(self.env, sealed)
        self.env.call("Breaker", "change", sealed.seal, sealed.proof(leaf), *fields)

    def restart_sequencer(self) -> None:
        self.env.call("Sequencer", "set_answer", 0, sender="deployer")

    def liquidate(self, size: float, market: int = ETH) -> None:
        task = next(self._nonces).to_bytes(32)
        fields = contracts.award_fields(self.env, task=task, market=MARKETS[market], price=0)
        fields["max_size"] = round(size * E8)
        fields["mark"] = self.env.call(FEEDS[market], "latestAnswer").value
        sealed, leaf = contracts.seal_award(self.env, fields)
        contracts.execute(self.env, sealed, leaf, fields, sender="keeper 0")

    def read(self, function: str, *args: object) -> Any:
        return self.env.call("Perps", function, self.account, *args).value

    def held(self, market: int = ETH) -> float:
        return float(self.read("position", MARKETS[market])[0] / E8)

    def triggers(self, market: int = ETH) -> list[int]:
        """Return the terms of a market's triggers, by side."""
        return [self.read("triggers", 2 * market + side) % 2**96 for side in (BELOW, ABOVE)]
