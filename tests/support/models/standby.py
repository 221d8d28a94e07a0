"""The order model with `Standby`: locks on chain A for loans on chain B, and a bonded committee."""

from dataclasses import dataclass, replace
from typing import Any

from keeper.chain.index.table import IndexedLog
from keeper.common.abi import word
from keeper.common.formulas.standby import NOTICE_S
from keeper.common.units import PPM, ChainId
from keeper.contracts import standby
from keeper.contracts.standby import Lock, StandbyProgress, StandbyTerms
from keeper.network.epoch.member import rules
from keeper.snapshot.competition.duty_state import DutyAward, StandbyState
from tests.support.models.clearing import USD, A, B, address, fields
from tests.support.models.orders import CURRENT, USER, OrderEnv

BUDGET, PREMIUM, PENALTY, WINDOW_S = 10_000 * USD, 2 * USD, 100 * USD, 30


@dataclass
class StandbyEnv(OrderEnv):
    def __post_init__(self) -> None:
        self.rules, self.network = rules(), CURRENT
        super().__post_init__()
        self.terms: dict[bytes, StandbyTerms] = {}
        self.progress: dict[bytes, StandbyProgress] = {}
        self.earned: dict[tuple[bytes, bytes], int] = {}
        for member in self.addresses:
            self.bond(member)

    @property
    def standby(self) -> StandbyState:
        return self.competition.standby

    @property
    def now(self) -> int:
        return self.chains[B].now

    def wei(self, uusd: int) -> int:
        """Return an amount in the bond's unit."""
        return uusd * self.parameters.competition.bond_per_unit

    def new_lock(self, **changes: Any) -> Lock:
        """Return a lock that covers its terms exactly."""
        usdc, salt = self.token(A), len(self.terms).to_bytes(32, "big")
        loan = (B, address(B, "Pool"), USER, bytes(32), self.token(B), 1_100_000, 1_300_000)
        duty = (PREMIUM, self.wei(PENALTY), WINDOW_S, self.now + 30 * standby.DAY_S)
        terms = StandbyTerms(USER, A, usdc, usdc, *loan, BUDGET, BUDGET // 100, 3_000, *duty, salt)
        terms = replace(terms, **changes)
        limit = terms.limit(self.now)
        return Lock(terms, limit, limit, limit, self.now)

    def lock(self, **changes: Any) -> bytes:
        """Lock funds and return the order's id."""
        lock = self.new_lock(**changes)
        order = lock.terms.id(self.network.id)
        self.terms[order], self.progress[order] = lock.terms, StandbyProgress()
        self._log(A, (standby.LOCKED_TOPIC, order, word(lock.terms.owner)), lock.encode())
        return order

    def request(self, order: bytes, amount: int = 1_000 * USD) -> None:
        """Make a request in the next block."""
        self._update(order, requested_at=self.now, unfilled=amount)

    def rescue(self, order: bytes, to: bytes, amount: int | None = None) -> int:
        """Fill the open request, or a part of it, and return the amount."""
        before, terms = self.progress[order], self.terms[order]
        amount = amount or before.unfilled
        due = amount + amount * terms.fee_ppm // PPM
        total = self.earned[order, to] = self.earned.get((order, to), 0) + due
        self._log(B, (standby.FILLED_TOPIC, order, word(to)), _words(total, amount, terms.until))
        filled, unfilled = before.filled + amount, before.unfilled - amount
        self._update(order, unfilled=unfilled, filled=filled, total=before.total + due)
        return amount

    def cancel(self, order: bytes) -> None:
        """End an order on the loan's chain."""
        self._update(order, unfilled=0, cancelled_at=self.now)

    def relay(self) -> None:
        """Execute the claims and withdrawals that are in flight."""
        for decision in self.snapshot.state.outstanding:
            if decision.kind == "StandbyClaim":
                order, to, *totals = fields(decision)
                self._log(A, (standby.CLAIMED_TOPIC, order, word(to)), _words(*totals))
            elif decision.kind == "StandbyWithdrawal":
                self._log(A, (standby.UNLOCKED_TOPIC, fields(decision)[0]), _words(0))
            else:
                continue
            self.chains[A].use("Standby", decision.leaf)

    def guarded(self, rebates: dict[bytes, int], **terms: Any) -> DutyAward:
        """Lock funds, auction their duty, and wait until it has begun."""
        order = self.lock(**terms)
        self.view()
        self.bid([order], rebates)
        self.wait_for_notice()
        return self.standby.roster.of(order)[0]

    def wait_for_notice(self) -> None:
        """Decide enough views for the latest awards to become final and begin."""
        for _ in range(2):
            self.wait(NOTICE_S // 2 + 1)

    def wait(self, seconds: int) -> None:
        """Let both chains make their usual blocks for a time, and then decide one view."""
        for model in self.chains.values():
            model.number += int(seconds * model.a_second) - 1
        self.view()

    def settle(self) -> None:
        """Decide and relay until the claims and withdrawals of the ended orders are final."""
        for _ in range(6):
            self.view()
            self.relay()

    def _update(self, order: bytes, **changes: int) -> None:
        before, terms = self.progress[order], self.terms[order]
        missed_at = before.last_miss(terms, self.now)
        after = self.progress[order] = replace(before, missed_at=missed_at, **changes)
        self._log(B, (standby.UPDATED_TOPIC, order), after.encode(terms.until))

    def _log(self, chain: ChainId, topics: tuple[bytes, ...], data: bytes) -> None:
        model = self.chains[chain]
        log = IndexedLog(address(chain, "Standby"), topics, data, model.number + 1)
        model.table = model.table.apply([log])


def _words(*values: int) -> bytes:
    return b"".join(value.to_bytes(32, "big") for value in values)
