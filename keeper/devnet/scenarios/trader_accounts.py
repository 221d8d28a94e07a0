"""Follow traders' true accounts through a crash, from the contracts' events and not from keepers.

Each trader has dollars on the hub and one long in ether. A margin call is a health factor below
`CALL_PPM`, and an answer is a deposit or a reduction that restores `TARGET_PPM`. The scenario
`trader` and `scripts/bench trader` judge keepers by these accounts.
"""

from bisect import bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from operator import itemgetter

from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId, ppm_ceil, symbol
from keeper.contracts.records import perps, vault
from keeper.contracts.records.events import signed, unsigned
from keeper.margin.engine import AccountMargin, Engine
from keeper.margin.marks import Marks
from keeper.settings.parameters import MarginParameters
from keeper.settings.waits import DECISION_S

MARKET, DOLLAR = symbol("ETH-USD"), symbol("USDC")
CALL_PPM, TARGET_PPM = 1_080_000, 1_400_000
"""A new position at full leverage has a health factor of at least 1.1."""
_SIZE_TIMES_PRICE_PER_UUSD = 10**10


@dataclass(frozen=True, slots=True)
class Holdings:
    """An account's deposits and realised result in µUSD, and its position's size and quote."""

    deposited: int = 0
    realised: int = 0
    size: int = 0
    quote: int = 0


class TrueAccounts:
    """The history of the price and of some accounts. Times are those of blocks, in seconds."""

    def __init__(
        self, parameters: MarginParameters, hub: ChainId, venue: ChainId, accounts: Iterable[bytes]
    ) -> None:
        self._parameters, self._hub, self._venue = parameters, hub, venue
        self._changes = {account: list[tuple[int, dict[str, int]]]() for account in accounts}
        self.prices: list[tuple[int, int]] = []
        """(time, price in 10**-8 dollars), oldest first."""

    def add_event(self, time_s: int, topics: Sequence[bytes], data: bytes) -> None:
        """Record an event of the hub's vault or of the venue. Each chain's must come in order."""
        if len(topics) < 2 or (changes := self._changes.get(topics[1])) is None:
            return
        if topics[0] == vault.DEPOSITED_TOPIC:
            changes.append((time_s, {"deposited": unsigned(data, 0)}))
        elif topics[0] == perps.REALISED_TOPIC:
            changes.append((time_s, {"realised": signed(data, 0)}))
        elif topics[0] == perps.POSITION_TOPIC:
            changes.append((time_s, {"size": signed(data, 0), "quote": signed(data, 1)}))

    def holdings(self, account: bytes, until_s: int | None = None) -> Holdings:
        """Return what an account held at a time, or holds now."""
        values: dict[str, int] = {}
        for time_s, change in self._changes[account]:
            if until_s is None or time_s <= until_s:
                values |= change
        return Holdings(**values)

    def equity(self, account: bytes) -> int:
        """Return an account's value at the newest price, without any haircut, µUSD."""
        held = self.holdings(account)
        value = held.size * self.prices[-1][1] // _SIZE_TIMES_PRICE_PER_UUSD
        return held.deposited + held.realised + held.quote + value

    def answers(self, account: bytes) -> tuple[int, int]:
        """Return the deposit, and the size to close, that would each answer a margin call, or 0."""
        held = self.holdings(account)
        margin = self._margin(held, self.prices[-1][1])
        if not held.size or margin.health_ppm >= CALL_PPM:
            return 0, 0
        kept = held.size * max(0, margin.health_ppm) // TARGET_PPM
        return ppm_ceil(margin.requirement, TARGET_PPM) - margin.equity, held.size - kept

    def was_healthy(self, account: bytes, award_s: int) -> bool:
        """Return whether what was mined `DECISION_S` before an award sufficed until then."""
        seen_s = award_s - DECISION_S
        first, end = (bisect_right(self.prices, it, key=itemgetter(0)) for it in (seen_s, award_s))
        lowest = min(price for _, price in self.prices[max(0, first - 1) : end])
        return self._margin(self.holdings(account, seen_s), lowest).healthy

    def _margin(self, held: Holdings, price: int) -> AccountMargin:
        ages = {self._hub: 0, self._venue: 0}
        engine = Engine(Marks({MARKET: price, DOLLAR: 10**8}, {}, self._parameters, ages))
        legs = (
            Leg(self._hub, b"", DOLLAR, LegKind.COLLATERAL, held.deposited),
            Leg(self._venue, b"", MARKET, LegKind.PERP, held.size, held.quote + held.realised),
        )
        return engine.margin(engine.rows(legs))
