"""Decide from a loan's readings whether it has ended. The keeper and its commands share this rule.

    a reading without debt ─────────────────────────┬▶ in doubt ─▶ ended, after `CONFIRM_S`
    after a gap, a loan unlike the stored one ──────┘      └─▶ no doubt, if the known loan is read

Nothing irreversible follows from a doubt. A stop loss is not executed from the start of a doubt,
because it was signed for the earlier loan.
"""

from collections.abc import Collection
from dataclasses import dataclass

from msgspec.structs import replace

from keeper.common.clock import Clock
from keeper.common.schedule import Schedule
from keeper.guard.known_loan import KnownLoan
from keeper.guard.position import Position
from keeper.guard.store import GuardStore

CONFIRM_S = 10.0
"""An end is confirmed by a reading whose block is this much later than the start of the doubt. An
endpoint that lags therefore confirms nothing until it shows what happened after that start."""
GAP_S = 30.0
"""After this time without a current reading, a loan may have been repaid and another one opened."""
REPAID, REPLACED = "its loan was repaid", "the loan changed greatly while it was not read"
_RELOADING = "the loan's tokens are being read again"


@dataclass(slots=True)
class _FollowedLoan:
    """One account. `checks` fail while its loan is in doubt, and `stored` is in `guard.db`."""

    checks: Schedule
    known: KnownLoan | None = None
    stored: KnownLoan | None = None
    is_confirmed: bool = False


class LoanContinuity:
    """Follows the guarded loans by account key. It makes no request, and only `save` writes."""

    def __init__(self, store: GuardStore, clock: Clock) -> None:
        self._store, self._clock = store, clock
        self._loans: dict[bytes, _FollowedLoan] = {}

    def load(self, guarded: Collection[bytes]) -> None:
        """Follow these accounts, with the loans that another process has stored for them."""
        stored, earlier, self._loans = self._store.known_loans(), self._loans, {}
        for key in guarded:
            loan, known = earlier.get(key), stored.get(key)
            if loan is None or loan.stored != known:
                loan = _FollowedLoan(Schedule(clock=self._clock), known, known)
            self._loans[key] = loan

    def observe(self, key: bytes, position: Position, age_s: float) -> None:
        """Take a reading that shows the loan as it was `age_s` ago."""
        if (loan := self._loans.get(key)) is None:
            return
        checks, loan.is_confirmed = loan.checks, False
        follows_gap = bool(checks.failure) or checks.idle_s > GAP_S
        if position.is_reloading:
            if follows_gap and not checks.failure:
                checks.fail(_RELOADING)
            return
        now, doubt = KnownLoan.of(position), ""
        if position.is_repaid:
            doubt = REPAID
        elif follows_gap and loan.known and loan.known.is_unlike(now):
            doubt = REPLACED
        if doubt != checks.failure:
            checks.succeed()
        if doubt:
            checks.fail(doubt)
            loan.is_confirmed = checks.failing_s - age_s >= CONFIRM_S
            if loan.is_confirmed and not self.ended(key):
                loan.known = replace(loan.known or KnownLoan(), ended=doubt)
        else:
            checks.start(age_s)
            if loan.known is None or not (loan.known.ended or loan.known.is_close_to(now)):
                loan.known = now

    def doubt(self, key: bytes) -> str:
        """Return why an account's loan may not be the known one, or an empty string."""
        loan = self._loans.get(key)
        return self.ended(key) or (loan.checks.failure if loan else "")

    def ended(self, key: bytes) -> str:
        """Return why the known loan has ended, until `forget`; or an empty string."""
        known = self.known(key)
        return known.ended if known else ""

    def known(self, key: bytes) -> KnownLoan | None:
        """Return an account's loan at the last reading that was not in doubt."""
        return loan.known if (loan := self._loans.get(key)) else None

    def is_settled(self, key: bytes) -> bool:
        """Return whether the last reading raised no doubt, or confirmed it."""
        loan = self._loans[key]
        return loan.is_confirmed if loan.checks.failure else loan.checks.idle_s <= GAP_S

    def is_repaid(self, key: bytes) -> bool:
        """Return whether the last reading confirmed that there is no debt."""
        loan = self._loans[key]
        return loan.is_confirmed and loan.checks.failure == REPAID

    def forget(self, key: bytes) -> None:
        """Forget an ended loan, so that the next reading with debt begins a new one."""
        self._loans[key].known = None

    @property
    def is_saved(self) -> bool:
        """Whether `guard.db` has all known loans."""
        return all(loan.known == loan.stored for loan in self._loans.values())

    def save(self) -> None:
        """Store the known loans that have changed."""
        for key, loan in list(self._loans.items()):
            if (known := loan.known) != loan.stored:
                self._store.save_known_loan(key, known)
                loan.stored = known
