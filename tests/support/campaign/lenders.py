"""The campaign's loans: any actor lends to both pools, and withdraws from time to time.

A withdrawal request must be paid in time, unless open positions need the funds, a breaker stops
withdrawals, or a chain has halted. Until then, its status is never that it has ended, and names a
reason once the request has waited for long.
"""

from typing import TYPE_CHECKING

from keeper.contracts.records.ledger import decode
from keeper.contracts.records.perps import at_risk
from keeper.contracts.records.pool import Lender, PoolShares
from keeper.contracts.records.positions import LEDGER_STATE, pool_account
from keeper.snapshot.queries.outcomes import RequestKind, RequestState
from tests.support.campaign.chains import HOUR
from tests.support.campaign.invariants import require

if TYPE_CHECKING:
    from tests.support.campaign.moves import Campaign

UNEXPLAINED_S = 2 * HOUR


class Lenders:
    def __init__(self, run: Campaign, answer_s: int) -> None:
        self.run, self.answer_s = run, answer_s
        self.leaving: dict[tuple[int, str], int] = {}
        """The time of each pending withdrawal request, by chain and lender."""
        self.held_until: dict[tuple[int, str], int] = {}
        """The same → when open positions needed the money last."""
        self._unexplained_since: dict[tuple[int, str], int] = {}

    def lend(self, at: int, actor: str, amount: int = 0) -> None:
        """Lend an amount, or else half, nearly all or all of an account's dollars."""
        run = self.run
        balance = sum(run.balance(vault, run.id(actor)) for vault in range(2))
        amount = amount or balance * run.random.choice([50, 95, 100]) // 100
        if (at, actor) not in self.leaving:
            run.counts["lent"] += not run.send(at, "House", "lend", 0, amount, sender=actor)

    def leave(self, at: int, actor: str) -> None:
        """Request to redeem all shares."""
        run = self.run
        if (at, actor) in self.leaving:
            return
        if not run.send(at, "House", "leave", 0, 10**6, sender=actor):
            self.leaving[at, actor] = run.chains[at].env.now

    def check(self) -> None:
        """Check that no withdrawal is overdue."""
        run = self.run
        pools = decode(run.snapshot.state.rules[LEDGER_STATE]).pool_shares
        for (at, actor), since in list(self.leaving.items()):
            spec, table = run.chains[at].spec, run.chains[at].table
            shares = pools.get(spec.id, PoolShares())
            lender = shares.lenders.get(run.id(actor), Lender(0))
            queued = any(request.account == run.id(actor) for request in shares.committed)
            if shares.answered > since and not lender.leaving and not queued:
                del self.leaving[at, actor]
                self.held_until.pop((at, actor), None)
                self._unexplained_since.pop((at, actor), None)
                run.counts["left"] += 1
                continue
            self._check_status(at, actor, since)
            if 2 * at_risk(spec, table) > run.balance(at, pool_account(run.network, spec.id)):
                self.held_until[at, actor] = run.now
            else:
                waited = run.now - max(since, run.calm_since, self.held_until.get((at, actor), 0))
                late = f"{actor} has waited {waited} s to leave a house"
                require(waited <= self.answer_s, "service", late)

    def _check_status(self, at: int, actor: str, since: int) -> None:
        """Check what a keeper says about a request that is still open."""
        run, snapshot = self.run, self.run.snapshot
        if snapshot.cache is None:
            return
        for row in run.pool_requests(at, actor):
            if row.kind is not RequestKind.LEAVE or row.time < since:
                continue
            has_ended = row.state in (RequestState.SERVED, RequestState.REFUSED)
            require(not has_ended, "status", f"{actor} is still leaving, but is told {row}")
            if row.reason or row.state is not RequestState.WAITING:
                self._unexplained_since.pop((at, actor), None)
                continue
            first = self._unexplained_since.setdefault((at, actor), run.now)
            waited = run.now - max(first, run.alive_since, run.disturbed)
            require(waited <= UNEXPLAINED_S, "status", f"{actor} is told no reason for {waited} s")
