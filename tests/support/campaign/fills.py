"""The campaign's cancellations: something changes between an order and its fill.

The invariant "fills" judges every fill of a run, also those of other moves. Only its limit or a
silent feed cancels an opening. A cancelled order leaves the position as it was, and costs at most
the fill fee and the fee for its room in the pool. A fill respects the order's size and price limit.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from eth_abi.abi import decode

from keeper.common.hashing import type_hash
from keeper.common.units import PPM, ceil_div
from keeper.contracts.quotes import QUOTE_S
from tests.support.campaign.chains import FEE_PPM, HOUR, SMALL_TERMS
from tests.support.campaign.invariants import require
from tests.support.contracts import E8, ETH_USD, USD

if TYPE_CHECKING:
    from tests.support.campaign.moves import Campaign

ORDERED = type_hash("Ordered(bytes32,uint64,bytes32,int256,bool,uint256)")
FILLED = type_hash("Filled(bytes32,uint64,bytes32,int256,uint256,bytes32)")
MAX_LIMIT = 2**58
"""The limit prices above it mark the orders of triggers and flows."""
ROOM_USD = 200
"""The credit that a move asks for, beside what the account's position needs."""
CHANGES = (
    *("limit", "price", "delay", "halt", "pause", "second close", "trigger", "trigger on dust"),
    *("no keepers", "dead feed", "absurd price"),
)
ABSURD_ANSWER = 2**120
ROOM_FEE_PPM = 10
OPENINGS_END = (b"perps: beyond the price limit", b"perps: feed unavailable")


class _Order(NamedTuple):
    size: int
    closes: bool
    limit: int


class Fills:
    def __init__(self, run: Campaign) -> None:
        self.run = run
        self._orders: dict[tuple[int, bytes, int], _Order] = {}
        """(chain, account, number) → an order that waits."""
        self._ended: tuple[_Order, int, int, bytes] | None = None
        """The last order that ended, with its traded size, its price and its cancellation."""

    def observe(self, at: int, topics: Sequence[bytes], data: bytes) -> None:
        """Follow one log of a chain."""
        if topics[0] == ORDERED:
            number, _, *terms = decode(("uint64", "bytes32", "int256", "bool", "uint256"), data)
            self._orders[at, topics[1], number] = _Order(*terms)
        elif topics[0] == FILLED:
            types = "uint64", "bytes32", "int256", "uint256", "bytes32"
            number, _, traded, price, why = decode(types, data)
            self._ended = self._orders.pop((at, topics[1], number)), traded, price, why

    def judged(self, at: int, account: bytes, fill: Callable[[], str]) -> str:
        """Try a fill, check its effect, and return why it was refused."""
        position, realised = self._holding(at, account)
        if refused := fill():
            return refused
        assert self._ended
        order, traded, price, why = self._ended
        position_after, realised_after = self._holding(at, account)
        require(position_after == position + traded, "fills", f"{order} has traded {traded}")
        if not traded:
            self.run.counts["cancelled"] += 1
            self.run.counts["cancelled openings"] += not order.closes
            may_end = order.closes or why.rstrip(b"\0") in OPENINGS_END
            require(may_end, "fills", f"{order} was cancelled: {why!r}")
            fee = ceil_div(abs(order.size) * price * USD * ROOM_FEE_PPM, E8 * E8 * PPM)
            most = SMALL_TERMS.fill_fee + (0 if order.closes else fee + 1)
            cost = realised - realised_after
            require(0 <= cost <= most, "fills", f"{order} was cancelled for {cost}: {why!r}")
        elif order.limit < MAX_LIMIT:
            is_beyond = order.limit and (price - order.limit) * traded > 0
            fits = abs(traded) <= abs(order.size) and not is_beyond
            require(fits, "fills", f"{order} has traded {traded} at {price}")
        return ""

    def _holding(self, at: int, account: bytes) -> tuple[int, int]:
        """Return an account's signed size and its realised result."""
        env = self.run.chains[at].env
        size, *_ = env.call("Perps", "position", account, ETH_USD).values[0]
        return size, env.call("Perps", "realised", account).value

    def move(self, at: int, actor: str, change: str = "") -> None:
        """Order as much as a new credit allows, and let one of the `CHANGES` happen."""
        run, draw = self.run, self.run.random
        change = change or draw.choice(CHANGES)
        if not self.open(at, actor, has_limit=change == "limit"):
            return
        if change == "limit":
            *_, order = self._orders.values()
            run.price = run.price * (103 if order.size > 0 else 97) // 100
            run.let_pass(12)
        elif change == "price":
            run.price = run.price * draw.choice([97, 103, 110]) // 100
            run.let_pass(12)
        elif change == "delay":
            run.ordered.remove((at, actor))
            for _ in range(8):
                run.let_pass(HOUR // 4)
            run.ordered.add((at, actor))
        elif change == "halt":
            run.chains[at].halted_until = run.now + 2 * HOUR
            run.let_pass(2 * HOUR)
        elif change == "pause":
            self._pause(at, actor, draw.choice([bytes(32), ETH_USD]))
        elif change == "no keepers":  # the pool's credit expires
            self._fill_without_views(at, actor, 3 * HOUR, run.price * E8)
        elif change == "dead feed":
            self._fill_without_views(at, actor, HOUR + 2 * QUOTE_S, 0)
        elif change == "absurd price":
            waiting = run.chains[at].env.call("Perps", "waiting", run.id(actor)).value
            if waiting == 1 and run.ordered == {(at, actor)}:  # a close would trade at that price
                self._fill_without_views(at, actor, HOUR + 2 * QUOTE_S, ABSURD_ANSWER)
        else:
            run.let_pass(60)
            self._close_twice(at, actor, change)
        run.let_pass(60)

    def open(self, at: int, actor: str, *, has_limit: bool = False) -> bool:
        """Get more credit, and order nearly all that it allows; return whether that worked."""
        run, account = self.run, self.run.id(actor)
        env = run.chains[at].env
        if any(chain.halted for chain in run.chains):
            return False
        margin, _, result = env.call("Perps", "exposure", account).value
        run.deposit(at, actor, 10 * ROOM_USD * USD)
        run.send(
            at, "Perps", "request_credit", 0, margin - min(0, result) + ROOM_USD * USD, sender=actor
        )
        run.let_pass(run.chains[at].final_s + 120)
        run.let_pass(12)
        side = self._holding(at, account)[0] or run.random.choice([1, -1])
        size = (
            99 * ROOM_USD * E8 * PPM // (100 * run.price * (SMALL_TERMS.initial_ppm[0] + FEE_PPM))
        )
        limit_price = run.price * E8 * (101 if side > 0 else 99) // 100 if has_limit else 0
        order = (0, ETH_USD, size if side > 0 else -size, False, limit_price)
        if run.send(at, "Perps", "order", *order, sender=actor):
            return False
        run.ordered.add((at, actor))
        return True

    def _fill_without_views(self, at: int, actor: str, seconds: int, answer: int) -> None:
        """Let an outsider fill the order after a feed's next answer, which no member sees."""
        run, account = self.run, self.run.id(actor)
        run.absence.stay_away(seconds, {at: answer})
        self.judged(
            at, account, partial(run.send, at, "Perps", "fill", account, run.id("passer-by"))
        )
        run.absence.stay_away(0)

    def _pause(self, at: int, actor: str, scope: bytes) -> None:
        run = self.run
        run.send(at, "Breaker", "pause", scope, sender="deployer")
        run.spend(at, actor)
        run.lenders.leave(at, actor)
        for _ in range(run.random.choice([1, 6])):
            run.disturbed = run.calm_since = run.now + 300
            run.let_pass(300)
        run.send(at, "Breaker", "unpause", scope, sender="deployer")

    def _close_twice(self, at: int, actor: str, change: str) -> None:
        """Close a position, with a second close or a trigger's order behind the first."""
        run = self.run
        size = run.size(at, actor)
        if change != "second close":
            run.set_trigger(at, actor, 0, 2 * run.price, PPM // 2)
        run.order(at, actor, size - (change == "trigger on dust"), closes=True)
        if change == "second close":
            run.order(at, actor, size, closes=True)
        else:
            run.send(at, "Perps", "trigger", run.id(actor), 0)
