"""Decide from a loan's readings whether it has ended. The keeper and its commands share this rule.

    a reading without debt ─────────────────────────────────────┬▶ in doubt ─▶ ended, after
    after a gap, a changed loan ─▶ search of the venue's logs   │     │        `CONFIRM_S`
        ├─ the debt reached zero ───────────────────────────────┤     └─▶ no doubt, if the
        ├─ no usable logs, and the amounts changed greatly ─────┘         known loan is read
        └─ otherwise ─▶ the same loan

Nothing irreversible follows from a doubt. A stop loss is not executed during a search or a doubt,
because it may have been signed for an earlier loan.
"""

from collections.abc import Collection
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from keeper.common.clock import Clock
from keeper.common.schedule import Schedule
from keeper.guard.journal import Blocking
from keeper.guard.known_loan import KnownLoan
from keeper.guard.port import DebtHistory
from keeper.guard.position import Position
from keeper.guard.store import GuardStore

CONFIRM_S = 10.0
"""An end is confirmed by a reading whose block is this much later than the start of the doubt. An
endpoint that lags therefore confirms nothing until it shows what happened after that start."""
GAP_S = 30.0
"""After this time without a current reading, a loan may have been repaid and another one opened."""
REPAID, REPLACED = "its loan was repaid", "the loan changed greatly while it was not read"
REOPENED = "its loan was repaid, and another one was opened"
SEARCHING = "the venue's logs are being searched for a repayment of the loan"
SAVE_S = 60.0
"""How often the block of an unchanged loan is stored. A search after a restart begins there."""
_RELOADING = "the loan's tokens are being read again"


@dataclass(slots=True)
class _GapSearch:
    """Two readings of an account, between which its loan may have ended."""

    history: DebtHistory
    before: KnownLoan
    after: KnownLoan
    is_started: bool = False


@dataclass(slots=True)
class _FollowedLoan:
    """One account. `checks` fail while its loan is in doubt, and `stored` is in `guard.db`."""

    checks: Schedule
    known: KnownLoan | None = None
    stored: KnownLoan | None = None
    is_confirmed: bool = False
    search: _GapSearch | None = None

    def set_doubt(self, doubt: str) -> None:
        if doubt != self.checks.failure:
            self.checks.succeed()
        if doubt:
            self.checks.fail(doubt)

    def needs_save(self, *, is_due: bool) -> bool:
        known, stored = self.known, self.stored
        if is_due or known is None or stored is None:
            return known != stored
        return known.ended != stored.ended or not stored.is_close_to(known)

    def doubt_after_gap(self, now: KnownLoan, history: DebtHistory | None) -> str:
        """Return the doubt that a reading with debt raises, and ask for at most one search."""
        known = self.known
        if known is None or known.ended or known.is_close_to(now):
            return ""
        if self.search is None and history and 0 < known.block < now.block:
            self.search = _GapSearch(history, known, now)
            return SEARCHING
        if self.checks.failure in (SEARCHING, REOPENED):
            return self.checks.failure
        return REPLACED if known.is_unlike(now) else ""


class LoanContinuity:
    """Follows the guarded loans by account key. Only `search` makes requests, and `save` writes."""

    def __init__(self, store: GuardStore, clock: Clock, blocking: Blocking) -> None:
        self._store, self._clock, self._blocking = store, clock, blocking
        self._loans: dict[bytes, _FollowedLoan] = {}
        self._saves = Schedule(clock=clock)

    def load(self, guarded: Collection[bytes]) -> None:
        """Follow these accounts, with the loans that another process has stored for them."""
        stored, earlier, self._loans = self._store.known_loans(), self._loans, {}
        for key in guarded:
            loan, known = earlier.get(key), stored.get(key)
            if loan is None or loan.stored != known:
                loan = _FollowedLoan(Schedule(clock=self._clock), known, known)
            self._loans[key] = loan

    def observe(
        self, key: bytes, position: Position, age_s: float, history: DebtHistory | None
    ) -> None:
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
        elif follows_gap:
            doubt = loan.doubt_after_gap(now, history)
        loan.set_doubt(doubt)
        if doubt in ("", REPAID):
            loan.search = None
        if not doubt:
            checks.start(age_s)
            if not self.ended(key):
                loan.known = now
        elif doubt != SEARCHING:
            loan.is_confirmed = checks.failing_s - age_s >= CONFIRM_S
            if loan.is_confirmed and not self.ended(key):
                loan.known = replace(loan.known or KnownLoan(), ended=doubt)

    def needs_search(self, key: bytes) -> bool:
        """Return whether an account waits for a search that has not started."""
        loan = self._loans.get(key)
        return bool(loan and loan.search and not loan.search.is_started)

    async def search(self, key: bytes) -> None:
        """Decide by the venue's logs whether a loan ended in a gap, if an account needs that."""
        loan = self._loans.get(key)
        if loan is None or (search := loan.search) is None or search.is_started:
            return
        before, after, search.is_started = search.before, search.after, True
        changes = await search.history(before.block + 1, after.block)
        was_repaid = None if changes is None else before.was_repaid(changes, after)
        if loan.search is not search:  # a later reading has decided
            return
        if was_repaid:
            loan.set_doubt(REOPENED)
        elif was_repaid is None and before.is_unlike(after):
            loan.set_doubt(REPLACED)
        else:
            loan.set_doubt("")
            loan.known, loan.search = after, None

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

    async def save(self) -> None:
        """Store the known loans that have changed, and their blocks every `SAVE_S`."""
        is_due = self._saves.start_if_due(SAVE_S)
        for key, loan in list(self._loans.items()):
            if loan.needs_save(is_due=is_due):
                known = loan.known
                await self._blocking(partial(self._store.save_known_loan, key, known))
                loan.stored = known
