"""What must hold throughout a campaign. The truth is counted apart from the rules' own state.

| invariant | statement |
|---|---|
| derivation | Every view is derived, and no rule raises. |
| conservation | All clearing sums are exact. |
| ownership | Coins in the vault count for their account as they mature, and no earlier. |
| theft | A thief takes no more than the hourly limits while its key works. |
| bonds | A member loses no bond, except for the orders and standby duties that it missed. |
| rebates | A user gets the rebate of each order that a rank delivered, once and in time. |
| locks | A standby lock pays only for needed fills and for duties, and its owner gets the rest. |
| duties | No owner can make a fill fail. Fills, penalties and ended locks are paid in time. |
| revocation | A key that was used for a forgery is revoked within an hour. |
| recovery | Forged credits and breaker levels end. |
| seats | Only founders and keepers that the members have admitted have seats. |
| liquidation | The public path closes no healthy account while keepers are alive. |
| debt | A debt without a position that is worth closing is written off. |
| backing | No view commits more than an account is worth (backing.py). |
| insurance | Insurance pays only for listed risks, within their bounds (insurance.py). |
| fills | A cancelled order costs only its fees, and a fill keeps its terms (fills.py). |
| flows | A flow pays all of its legs or none, in time (flows.py). |
| absence | Users get their funds back without keepers, and only once (absence.py). |
| status | An owner is told why a request waits (lenders.py, dust.py). |
| service | An account without obligations withdraws in time, except during a breaker or a halt. |
"""

from typing import TYPE_CHECKING, Any

from keeper.contracts.records.vault import withdraw_requests
from keeper.snapshot.clearing.conservation import imbalances
from keeper.snapshot.committee.approvals import admission
from tests.support.campaign.chains import CAP, HOUR, PUBLIC_S
from tests.support.campaign.committee import FOUNDER_BOND, FOUNDERS
from tests.support.contracts import E8, USD

if TYPE_CHECKING:
    from tests.support.campaign.moves import Campaign

SAVED = 10 * USD
"""The amount of a withdrawal that has a deadline."""
SMALL_DEBT = 20 * USD
"""A smaller debt has no deadline."""
ANSWER_S, RECOVER_S, DEBT_S = 2 * HOUR, 3 * HOUR, 5 * HOUR
"""Deadlines of a withdrawal, of the end of a forgery's effect, and of a write-off."""


class Violation(AssertionError):
    """An invariant does not hold."""

    def __init__(self, invariant: str, detail: str) -> None:
        super().__init__(f"{invariant}: {detail}")
        self.invariant = invariant


def require(holds: bool, invariant: str, detail: str) -> None:
    if not holds:
        raise Violation(invariant, detail)


class Invariants:
    def __init__(self, run: Campaign) -> None:
        self.run = run
        self.withdrawals: dict[tuple[int, str], int] = {}
        """(chain, actor) → when it asked."""
        self.debts: dict[bytes, int] = {}
        """Account → the seconds for which it has owed money without a position worth closing."""
        self._viewed = run.now
        self.forgeries: dict[tuple[int, str, tuple[Any, ...]], int] = {}
        """(chain, kind, fields) → when it was forged, while its effect lasts."""

    @property
    def waiting(self) -> bool:
        """Whether something has a deadline."""
        return bool(self.withdrawals or self.debts or self.forgeries)

    def forged(self, at: int, kind: str, fields: tuple[Any, ...]) -> None:
        """Record a forged leaf that a contract accepted."""
        usable_credit = kind == "Credit" and fields[0] != self.run.insurance  # that has no owner
        if usable_credit and fields[1]:
            self.run.risks.forged_credit(fields[0])
        if usable_credit or kind == "BreakerChange":
            self.forgeries[at, kind, fields] = self.run.now

    def liquidated_publicly(self, actor: str) -> None:
        """Judge a liquidation without an award."""
        run = self.run
        margin = run.snapshot.margins.get(run.id(actor))
        alive = run.now - max(run.alive_since, run.disturbed) > PUBLIC_S
        healthy = margin is not None and margin.health_ppm > 2 * 10**6
        require(not (alive and healthy), "liquidation", f"{actor} was healthy, and keepers alive")

    def after_view(self) -> None:
        """Check the deadlines."""
        self.run.risks.after_view()
        self._withdrawals()
        self._debts()
        self._forgeries()

    def after_moves(self) -> None:
        """Check the amounts."""
        run = self.run
        tables = {chain.spec.id: chain.table for chain in run.chains}
        vault_balances = {
            (chain.spec.id, chain.env.at["DevToken"]): run.held(at)
            for at, chain in enumerate(run.chains)
        }
        wrong = imbalances(run.network, tables, run.snapshot.state.rules, vault_balances)
        require(not wrong, "conservation", str(wrong))
        for chain in run.chains:
            chain.out = [outflow for outflow in chain.out if outflow[0] > run.now - 8 * HOUR]
            _rate_limited(chain.out)
        stolen = sum(run.wallet(at, "thief") for at in range(2))
        per_contract = sum(
            run.counts["thefts"] * CAP + CAP * chain.exposed_s // HOUR for chain in run.chains
        )
        require(stolen <= 2 * per_contract, "theft", f"thieves took {stolen}")  # Vault and Intents
        if run.standby:
            run.standby.check_amounts()
        self._bonds()
        run.risks.check_total()

    def _bonds(self) -> None:
        council, hub = self.run.council, self.run.chains[0].env
        for name in FOUNDERS:
            lost = FOUNDER_BOND - hub.call("Bonds", "stake", hub.actor(name)).value[0]
            require(lost <= self.run.orders.forfeited[name], "bonds", f"{name} has lost {lost}")
        for name in council.names:
            is_admitted = name in FOUNDERS or admission(hub.actor(name)) in self.run.approvals
            require(is_admitted, "seats", f"{name} has bought a seat")

    def can_withdraw(self, at: int, actor: str) -> bool:
        """Return whether an account has `SAVED` in a vault, and no reason for a refusal."""
        run = self.run
        account = run.id(actor)
        legs = run.snapshot.legs.get(account, ())
        return (
            run.balance(at, account) >= SAVED
            and run.now > run.thief.blocked_until[account]
            and not any(leg.quote < 0 for leg in legs)
            and not any(chain.env.call("Perps", "engaged", account).value for chain in run.chains)
        )

    def _withdrawals(self) -> None:
        run = self.run
        for (at, actor), since in list(self.withdrawals.items()):
            chain = run.chains[at]
            if not any(withdraw_requests(chain.spec, chain.table, {run.id(actor)})):
                del self.withdrawals[at, actor]
                run.counts["answered"] += 1
                continue
            if not self.can_withdraw(at, actor):
                del self.withdrawals[at, actor]
                continue
            waited = run.now - max(since, run.calm_since)
            require(waited <= ANSWER_S, "service", f"{actor} has waited {waited} s on chain {at}")

    def _debts(self) -> None:
        run, known = self.run, self.debts
        elapsed = run.now - self._viewed
        self._viewed = run.now
        self.debts = {}
        for actor in (*run.actors, "thief"):
            account = run.id(actor)
            margin = run.snapshot.margins.get(account)
            if margin is None or margin.equity > -SMALL_DEBT:
                run.counts["written off"] += account in known
            elif sum(run.size(at, actor) for at in range(2)) * run.price < 10 * E8:
                # No rule can settle a debt while the coins that pay it wait to be mined.
                is_held_up = run.coins and run.coins.holds_up(account)
                before = known.get(account, -elapsed) + (0 if is_held_up else elapsed)
                calm = run.now - max(run.disturbed, run.alive_since)
                waited = self.debts[account] = max(0, min(before, calm))
                require(
                    waited <= DEBT_S, "debt", f"{actor} has owed {-margin.equity} for {waited} s"
                )

    def _forgeries(self) -> None:
        run = self.run
        for (at, kind, fields), since in list(self.forgeries.items()):
            env = run.chains[at].env
            if kind == "Credit":
                limit, nonce, expiry, _ = env.call("Perps", "credit", fields[0]).value
                lasts = limit and nonce == fields[2] and expiry >= env.now
            else:
                lasts = env.call("Breaker", "level", *fields[:2]).value
            if not lasts:
                del self.forgeries[at, kind, fields]
                continue
            calm = run.disturbed if kind == "Credit" else run.calm_since
            waited = run.now - max(since, calm, run.alive_since)
            require(waited <= RECOVER_S, "recovery", f"a forged {kind} has lasted {waited} s")


def _rate_limited(out: list[tuple[int, int]]) -> None:
    """In no span of time does a vault release more than its limit, the refill and the deposits."""
    for first, (since, _) in enumerate(out):
        came = went = 0
        for count, (at, amount) in enumerate(out[first:], start=1):
            came, went = came + max(0, -amount), went + max(0, amount)
            if went > CAP + CAP * (at - since) // HOUR + came + count:
                raise Violation("theft", f"a vault released {went} in {at - since} s")
