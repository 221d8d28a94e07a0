"""Change an address's stored intent together with its accounts and orders."""

from collections.abc import Callable, Sequence

from eth_utils.address import to_checksum_address
from msgspec.structs import replace

from keeper.guard.known_loan import KnownLoan
from keeper.guard.orders.model import ProtectionOrder
from keeper.guard.orders.typed_data import digest
from keeper.guard.rescue import GuardedAccount
from keeper.guard.setup.difference import OrderPlan
from keeper.guard.setup.facts import is_sale, is_stop_loss
from keeper.guard.setup.intent import Intent, LoanIntent
from keeper.guard.setup.search import stored_intent
from keeper.guard.store import UNCANCELLED, GuardStore


def save_accounts(store: GuardStore, intent: Intent, accounts: Sequence[GuardedAccount]) -> None:
    """Store accounts, and the part of an intent that needs no signature."""
    stored = stored_intent(store, intent.owner)
    for account in accounts:
        limit = intent.of(account.venue).daily_limit
        stored = stored.changed([account.venue], daily_limit=limit, excluded=False)
    default = replace(stored.default, daily_limit=intent.default.daily_limit)
    store.save_intent(replace(intent, payer=stored.payer, default=default, loans=stored.loans))
    for account in accounts:
        store.save_account(account)


def save_choices(store: GuardStore, plan: OrderPlan, report: Callable[[str], None]) -> None:
    """Store the intent of a plan whose orders are signed, and stop using an earlier payer's."""
    intent, facts = plan.intent, plan.facts
    store.permit(*(digest(planned.order) for planned in plan.kept))
    loans = {}
    for loan in facts.loans:
        chosen = intent.of(venue := loan.account.venue)
        is_undecided = loan.is_repaid and not chosen.has_orders
        loans[venue] = chosen if is_undecided else chosen.signed_in(facts.signer, facts.epochs)
    if intent.default.has_orders:
        intent = replace(intent, default=intent.default.signed_in(facts.signer, facts.epochs))
    # The owner may have taken minutes, in which the choices for other accounts can have changed.
    store.save_intent(replace(intent, loans=stored_intent(store, intent.owner).loans | loans))
    if intent.payer == facts.intent.payer:
        return
    stored = store.signed_orders()
    earlier = [
        one.order
        for loan in facts.loans
        for one in stored.get(loan.account.key, ())
        if one.order.terms.owner == facts.intent.payer and not is_sale(one.order)
    ]
    store.end_signed(earlier, UNCANCELLED)
    if earlier:
        report(
            "warning: the earlier payer's orders are no longer used, but stay valid until"
            f" `keeper guard revoke {to_checksum_address(facts.intent.payer)}`"
        )


def exclude(store: GuardStore, owner: bytes, venue: str) -> bool:
    """Exclude a loan that is not guarded; return False if the address has no guarded account."""
    if all(account.owner != owner for account in store.guarded_accounts()):
        store.remove_intent(owner)
        return False
    store.save_intent(stored_intent(store, owner).with_loans({venue: LoanIntent(excluded=True)}))
    return True


def save_stopped_loans(store: GuardStore, plan: OrderPlan) -> None:
    """Store the loans for which a plan's new stop losses are signed."""
    known = store.known_loans()  # a repeated command asks for the same orders
    positions = {loan.account.key: loan.position for loan in plan.facts.loans}
    for planned in plan.orders:
        key, position = (planned.account.key, digest(planned.order)), positions[planned.account.key]
        if planned.doubt and key not in known:
            store.save_known_loan(key, KnownLoan(ended=planned.doubt))
        elif position and key not in known and is_stop_loss(planned.order):
            assert isinstance(planned.order, ProtectionOrder)
            store.save_known_loan(key, KnownLoan.of(position, planned.order.token))
