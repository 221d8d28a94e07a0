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
| seats | A party with more than f seats has at least a tenth of the members' bonds. |
| liquidation | The public path closes no healthy account while keepers are alive. |
| debt | A debt without a position that is worth closing is written off. |
| insurance | Insurance pays only for losses over all venues and for thefts. |
| service | Withdrawals are paid in time, unless a breaker or a halt prevents it. |
"""

from collections import Counter
from typing import TYPE_CHECKING, Any

from keeper.common.units import PPM, ceil_div
from keeper.contracts.records import perps
from keeper.contracts.records.ledger import decode
from keeper.contracts.records.positions import LEDGER_STATE, pot_account
from keeper.contracts.records.vault import withdraw_requests
from keeper.snapshot.clearing.conservation import imbalances
from p2p.consensus.quorum import faults
from tests.support.campaign_chains import CAP, HOUR, PUBLIC_S
from tests.support.campaign_committee import FOUNDER_BOND, FOUNDERS
from tests.support.contracts import E8, USD

if TYPE_CHECKING:
    from tests.support.campaign import Campaign

FUND = 2_000_000 * USD
"""What each liquidity pool and the insurance account start with on each chain."""
ANSWER_S, RECOVER_S, DEBT_S = 2 * HOUR, 3 * HOUR, 5 * HOUR
"""Deadlines of a withdrawal, of the end of a forgery's effect, and of a write-off."""
YEAR_S = 365 * 24 * HOUR


class Violation(AssertionError):
    """An invariant does not hold."""

    def __init__(self, invariant: str, detail: str) -> None:
        super().__init__(f"{invariant}: {detail}")
        self.invariant = invariant


def require(holds: bool, invariant: str, detail: str) -> None:
    """Raise a `Violation` unless a condition holds."""
    if not holds:
        raise Violation(invariant, detail)


class Invariants:
    """See the module."""

    def __init__(self, run: "Campaign") -> None:
        self.run = run
        self.deposited, self.worst_loss, self.robbed = (
            Counter[str](),
            Counter[str](),
            Counter[bytes](),
        )
        self.withdrawals: dict[tuple[int, str], int] = {}
        """(chain, saver) → when it asked."""
        self.debts: dict[bytes, int] = {}
        """Account → since when it owes money and has no position that is worth closing."""
        self.forgeries: dict[tuple[int, str, tuple[Any, ...]], int] = {}
        """(chain, kind, fields) → when it was forged, while its effect lasts."""
        self.largest = Counter[tuple[int, bytes]]()
        """(chain, account) → the highest value or entry cost that its position has had."""
        self.accrued, self.rates = Counter[int](), dict[int, tuple[int, int]]()
        """Chain → its published borrowing rates times their seconds, and the last (time, rate)."""

    @property
    def waiting(self) -> bool:
        """Whether something has a deadline."""
        return bool(self.withdrawals or self.debts or self.forgeries)

    def forged(self, at: int, kind: str, fields: tuple[Any, ...]) -> None:
        """Record a forged leaf that a contract accepted."""
        usable_credit = kind == "Credit" and fields[0] != self.run.insurance  # that has no owner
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
        self._follow_borrowing()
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
        self._insurance(stolen)

    def _bonds(self) -> None:
        council, hub = self.run.council, self.run.chains[0].env
        bonds = {
            name: hub.call("Bonds", "stake", hub.actor(name)).value[0] for name in council.names
        }
        founders = [bond for name, bond in bonds.items() if name.startswith("operator")]
        for name in FOUNDERS:
            lost = FOUNDER_BOND - hub.call("Bonds", "stake", hub.actor(name)).value[0]
            require(lost <= self.run.orders.forfeited[name], "bonds", f"{name} has lost {lost}")
        seats, total = len(bonds) - len(founders), sum(bonds.values())
        paid = total - sum(founders)
        cheap = seats > faults(len(bonds)) and 10 * paid < total
        require(not cheap, "seats", f"{seats} of {len(bonds)} for {paid / total:.2%} of the bonds")

    def _follow_borrowing(self) -> None:
        """Bound the borrowing fees, which are losses that no venue records."""
        run = self.run
        for chain, index in decode(run.snapshot.state.rules[LEDGER_STATE]).borrowing.items():
            at = chain - 1
            since, rate_ppm = self.rates.get(at, (0, 0))
            self.accrued[at] += rate_ppm * (index.at - since)
            self.rates[at] = index.at, index.rate_ppm
            for account, (leg,) in perps.legs(run.chains[at].spec, run.chains[at].table).items():
                value = max(abs(leg.size) * run.price * USD // E8, abs(leg.quote))
                self.largest[at, account] = max(self.largest[at, account], value)

    def _record_loss(self, actor: str) -> None:
        """Remember the most that an account has lost beyond its deposits."""
        run = self.run
        lost = self.robbed[run.id(actor)] - self.deposited[actor]
        for at, chain in enumerate(run.chains):
            result = chain.env.call("Perps", "realised", run.id(actor)).value
            lost += run.wallet(at, actor) - int(result)
            lost += ceil_div(self.largest[at, run.id(actor)] * self.accrued[at], PPM * YEAR_S)
        self.worst_loss[actor] = max(self.worst_loss[actor], lost)

    def _insurance(self, stolen: int) -> None:
        run = self.run
        for actor in (*run.traders, *run.attackers.gamblers):
            self._record_loss(actor)
        left = sum(run.balance(at, run.insurance) for at in range(2))
        due = stolen + sum(self.worst_loss.values()) + self.robbed[run.insurance]
        for chain in run.chains:  # the price of a forged award: the thief owes it, and never got it
            pot = pot_account(run.network, chain.env.at["Perps"])
            due += chain.env.call("Perps", "realised", pot).value
        require(2 * FUND - left <= due + 100, "insurance", f"it paid {2 * FUND - left} for {due}")

    def _withdrawals(self) -> None:
        run = self.run
        for (at, actor), since in list(self.withdrawals.items()):
            chain = run.chains[at]
            if not any(withdraw_requests(chain.spec, chain.table, {run.id(actor)})):
                del self.withdrawals[at, actor]
                run.counts["answered"] += 1
                continue
            waited = run.now - max(since, run.calm_since)
            require(waited <= ANSWER_S, "service", f"{actor} has waited {waited} s on chain {at}")

    def _debts(self) -> None:
        run, known = self.run, self.debts
        self.debts = {}
        for actor in (*run.traders, *run.attackers.gamblers, "thief"):
            account = run.id(actor)
            margin = run.snapshot.margins.get(account)
            if margin is not None and margin.equity < 0 and actor != "thief":
                self._record_loss(actor)  # a later deposit or gain would hide it
            if margin is None or margin.equity > -20 * USD:
                run.counts["written off"] += account in known
            elif sum(run.size(at, actor) for at in range(2)) * run.price < 10 * E8:
                since = self.debts[account] = known.get(account, run.now)
                waited = run.now - max(since, run.disturbed, run.alive_since)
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
