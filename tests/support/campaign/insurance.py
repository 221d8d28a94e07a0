"""The campaign's invariant "insurance": it pays only for risks that the security model lists.

| risk | bound for one account |
|---|---|
| A price moves beyond the margin. | Its trading loss and borrowing fees beyond the venue's margin |
| The group key is stolen. | The same without a margin after a forged credit; what thieves took |

Neither excuses more than the account has lost beyond its own funds, over all venues. Results come
from the contracts, and amounts are µUSD.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from keeper.common.units import PPM, ChainId, ceil_div
from keeper.contracts.records import perps
from keeper.contracts.records.events import leaf_used
from keeper.contracts.records.ledger import decode
from keeper.contracts.records.positions import LEDGER_STATE
from keeper.contracts.records.vault import queued_leaves
from keeper.snapshot.decision_fields import payment_of
from tests.support.campaign.chains import HOUR, SMALL_TERMS
from tests.support.campaign.invariants import require
from tests.support.contracts import E8, USD

if TYPE_CHECKING:
    from tests.support.campaign.moves import Campaign

FUND = 2_000_000 * USD
"""What each liquidity pool and the insurance account start with on each chain."""
YEAR_S = 365 * 24 * HOUR
ROUNDING = 100


@dataclass
class AccountLosses:
    """What one account has lost.

    Args:
        deposits: (chain, block, time) → the dollars that its owner has paid in.
        sizes: chain → the size of its position in the last view.
        traded_after: the time of the last view before its last trade.
        robbed: what forged transfers have taken from it.
        has_forged_credit: whether it could open positions without collateral.
        floor: the total result down to which its collateral must last.
        beyond_margin: how far its result has fallen below that floor, over the whole run.
        beyond_funds: the most that it has lost, lent and withdrawn beyond the deposits that are
            final or were made before its last trade.
        largest: chain → the highest value or entry cost that its position has had.
        insured: what insurance has paid for it.
    """

    deposits: Counter[tuple[ChainId, int, int]] = field(default_factory=Counter)
    sizes: dict[ChainId, int] = field(default_factory=dict)
    traded_after: int = 0
    robbed: int = 0
    has_forged_credit: bool = False
    floor: int | None = None
    beyond_margin: int = 0
    beyond_funds: int = 0
    largest: Counter[int] = field(default_factory=Counter)
    insured: int = 0

    def follow(self, result: int, margin: int) -> None:
        """Record the total result, and the margin of the open positions."""
        if self.floor is not None and result < self.floor:
            self.beyond_margin += self.floor - result
            self.floor = result
        if margin or self.has_forged_credit:
            # The owner may have withdrawn everything but the margin.
            floor = result if self.has_forged_credit else result - margin
            self.floor = floor if self.floor is None else max(self.floor, floor)


class InsuredRisks:
    def __init__(self, run: Campaign) -> None:
        self.run = run
        self.accounts = defaultdict[bytes, AccountLosses](AccountLosses)
        self._accrued = Counter[int]()
        """Chain → its published borrowing rates times their seconds."""
        self._rates: dict[int, tuple[int, int]] = {}
        """Chain → the time and the value of its last borrowing rate."""
        self._counted: set[bytes] = set()
        """The leaves of insurance's transfers that `insured` includes."""
        self._followed_at = dict[ChainId, int]()
        """Chain → its time when the results were last followed."""

    def forged_credit(self, account: bytes) -> None:
        """Record that a venue has accepted a forged credit."""
        self.accounts[account].has_forged_credit = True
        self._follow_results()

    def after_view(self) -> None:
        """Follow the accounts' results, and judge each new payment of insurance."""
        run = self.run
        self._follow_rates()
        self._follow_results()
        debtors = self._new_debtors()
        for actor in run.actors:
            account = run.id(actor)
            margin = run.snapshot.margins.get(account)
            if account in debtors or (margin is not None and margin.equity < 0):
                self._record_loss(actor)  # a later deposit or gain would hide it
                paid = self.accounts[account].insured
                bound = self._bound(account)
                detail = f"it paid {paid} for {actor}, whose risks explain {bound}"
                require(paid <= bound + ROUNDING, "insurance", detail)

    def check_total(self) -> None:
        """Check the fund's balance, which also pays for the thief's account."""
        run = self.run
        for actor in run.actors:
            self._record_loss(actor)
        paid = 2 * FUND
        bound = self.accounts[run.insurance].robbed + sum(map(self._bound, map(run.id, run.actors)))
        for at in range(len(run.chains)):
            paid -= run.balance(at, run.insurance)
            bound += run.wallet(at, "thief")
        require(paid <= bound + ROUNDING, "insurance", f"it paid {paid} for {bound}")

    def _bound(self, account: bytes) -> int:
        losses = self.accounts[account]
        explained = losses.beyond_margin + self._borrowing_fees(account) + losses.robbed
        return min(losses.beyond_funds, explained)

    def _follow_rates(self) -> None:
        for chain, index in decode(self.run.snapshot.state.rules[LEDGER_STATE]).borrowing.items():
            since, rate_ppm = self._rates.get(chain, (0, 0))
            self._accrued[chain] += rate_ppm * (index.at - since)
            self._rates[chain] = index.at, index.rate_ppm

    def _borrowing_fees(self, account: bytes) -> int:
        """Return a bound for the borrowing fees, which are losses that no venue records."""
        largest = self.accounts[account].largest.items()
        return sum(ceil_div(value * self._accrued[chain], PPM * YEAR_S) for chain, value in largest)

    def _follow_results(self) -> None:
        run = self.run
        results = Counter[bytes]()
        margins = Counter[bytes]()
        sizes = defaultdict[bytes, dict[ChainId, int]](dict)
        for chain in run.chains:
            results.update(perps.realised(chain.spec, chain.table))
            for account, (leg,) in perps.legs(chain.spec, chain.table).items():
                value = leg.size * run.price * USD // E8
                results[account] += value + leg.quote
                margins[account] += ceil_div(abs(value) * SMALL_TERMS.initial_ppm[0], PPM)
                sizes[account] |= {leg.chain: leg.size} if leg.size else {}
                largest = self.accounts[account].largest
                largest[leg.chain] = max(largest[leg.chain], abs(value), abs(leg.quote))
        for account in map(run.id, run.actors):
            losses = self.accounts[account]
            losses.follow(results[account], margins[account])
            for chain_id, _ in losses.sizes.items() ^ sizes[account].items():
                losses.traded_after = max(losses.traded_after, self._followed_at.get(chain_id, 0))
            losses.sizes = sizes[account]
        self._followed_at = {chain.spec.id: chain.env.now for chain in run.chains}

    def _new_debtors(self) -> set[bytes]:
        """Add insurance's newly executed transfers to `insured`, and return their debtors.

        A queued transfer may yet be cancelled and repeated, so only `check_total` counts it.
        """
        run = self.run
        state = run.snapshot.state
        transfers = (decision for decision in state.outstanding if decision.kind == "Transfer")
        leaves = {one.leaf for one in transfers if payment_of(one).account == run.insurance}
        tables = {chain.spec.id: chain.table for chain in run.chains}
        debtors = set()
        for transfer in decode(state.rules[LEDGER_STATE]).pending:
            table = tables.get(transfer.chain)
            if table is None or transfer.leaf not in leaves or transfer.leaf in self._counted:
                continue
            if not leaf_used(table, transfer.contract, transfer.leaf):
                continue
            self._counted.add(transfer.leaf)
            if transfer.leaf not in queued_leaves(table, transfer.contract):
                (_, _, debtor), settled = transfer.entries[0]
                self.accounts[debtor].insured -= settled
                debtors.add(debtor)
                run.counts["insured"] += 1
        return debtors

    def _record_loss(self, actor: str) -> None:
        run = self.run
        account = run.id(actor)
        losses = self.accounts[account]
        lost = losses.robbed + run.lent[account]
        lost += self._borrowing_fees(account)
        for (chain_id, block, time), amount in losses.deposits.items():
            if time <= losses.traded_after or block <= run.snapshot.cut[chain_id].number:
                lost -= amount
        for at, chain in enumerate(run.chains):
            lost += run.wallet(at, actor) - chain.env.call("Perps", "realised", account).value
        if run.coins:
            lost += run.token_value(run.coins.spec.id, run.coins.withdrawn[account])
        losses.beyond_funds = max(losses.beyond_funds, lost)
