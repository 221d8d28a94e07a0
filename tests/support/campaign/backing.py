"""The campaign's invariant "backing": a view commits no more than an account is worth.

It judges the view's result, so it needs no knowledge of the rules' order. Collateral counts without
haircuts and positions at the venue's margin, so every correct decision passes.
"""

from collections import Counter
from typing import TYPE_CHECKING

from keeper.chain.index.table import Table
from keeper.common.legs import LegKind
from keeper.common.units import PPM, ChainId
from keeper.contracts.records import perps
from keeper.contracts.records.positions import accounts
from keeper.contracts.records.vault import queued_leaves
from keeper.snapshot.decision_fields import CreditFields, fields_of, payment_of
from tests.support.campaign.chains import SMALL_TERMS
from tests.support.campaign.invariants import require
from tests.support.contracts import E8, USD

if TYPE_CHECKING:
    from tests.support.campaign.moves import Campaign

TOLERANCE = USD
"""The rules ignore debts that are dust."""


def check_backing(run: Campaign) -> None:
    """Check each account for which the last view has accepted a loan, a credit or a withdrawal."""
    served = set(run.new_loans)
    for decision in run.snapshot.decisions:
        if decision.kind == "Release":
            served.add(payment_of(decision).account)
        elif decision.kind == "Credit" and (credit := fields_of(decision, CreditFields)).limit:
            served.add(credit.account)
    for actor in run.actors:
        if run.id(actor) in served:
            missing = _shortfall(run, run.id(actor))
            require(missing <= TOLERANCE, "backing", f"{actor} lacks {missing} after this view")
            run.counts["backed"] += 1


def _shortfall(run: Campaign, account: bytes) -> int:
    """Return the µUSD by which an account's commitments exceed its equity at the cut."""
    state = run.snapshot.state
    tables: dict[ChainId, Table] = {
        chain: table for chain, block in run.snapshot.cut.items() if (table := run.at(block))
    }
    equity = 0
    needed = Counter[ChainId]()
    for leg in accounts(run.network, tables, state.rules).get(account, ()):
        if leg.kind is LegKind.COLLATERAL:
            equity += run.token_value(leg.chain, leg.size)
        else:
            value = leg.size * run.price * USD // E8
            equity += value + leg.quote
            needed[leg.chain] += abs(value) * SMALL_TERMS.initial_ppm[0] // PPM
    for spec in (chain.spec for chain in run.chains):
        granted = perps.credit_limit(spec, tables[spec.id], account)
        if granted.expiry >= run.snapshot.cut[spec.id].timestamp:
            needed[spec.id] = max(needed[spec.id], granted.limit)
        for leaf, (payer, _, amount) in queued_leaves(tables[spec.id], spec.vault).items():
            if payer == account and leaf not in run.sealed:  # a veto returns a forged payment
                equity += amount
    for decision in state.outstanding:
        if decision.kind == "Release" and payment_of(decision).account == account:
            equity -= run.token_value(decision.chain, payment_of(decision).amount)
        elif decision.kind == "Credit":
            credit = fields_of(decision, CreditFields)
            if credit.account == account:
                needed[decision.chain] = max(needed[decision.chain], credit.limit)
    return needed.total() - equity
