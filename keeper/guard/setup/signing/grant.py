"""Have an owner's wallet grant the planned orders, and publish them if the owner wants."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from eth_utils.address import to_checksum_address
from msgspec import structs

from keeper.bridges.port import BridgeCall
from keeper.common.timing.clock import CLOCK
from keeper.guard.history import DAY_S
from keeper.guard.orders import calls
from keeper.guard.orders.funding.published import LOOKBACK_S
from keeper.guard.orders.model import Order, ProtectionOrder, SignedProtectOrder
from keeper.guard.orders.typed_data import digest
from keeper.guard.rescue import GuardedAccount
from keeper.guard.setup import text as order_text
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.difference import OrderPlan
from keeper.guard.setup.drafts import DRAFT_S, PUBLISHED_KEY, draft_file, read_draft, write_draft
from keeper.guard.setup.facts import is_sale, is_stop_loss
from keeper.guard.setup.intent import ChosenSale
from keeper.guard.setup.plan import PlannedOrder
from keeper.guard.setup.records import save_accounts, save_choices, save_stopped_loans
from keeper.guard.setup.search import Chains
from keeper.guard.setup.signing.page import plan_page, sale_warnings
from keeper.guard.setup.signing.requests import OwnerRequests, by_allowance
from keeper.guard.setup.signing.wallet import Wallet, WalletPage, WalletRequest
from keeper.guard.store import GuardStore
from keeper.settings import keys
from keeper.transactions.calls import BatchCall
from keeper.transactions.ledger import stored_gas_estimates
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.accounts import sender_for
from keeper.venues.loans.search import unsearched

PUBLISH_GAS = 200_000
"""A node that lags behind the contract's deployment estimates only the gas of a plain transfer."""
_STORED = "Your keeper has stored the new orders."


async def grant_orders(guard: GuardContext, plan: OrderPlan, wallet: Wallet) -> bool:
    """Store a plan's accounts, orders and intent. Return False if requests were only printed.

    Replaced orders are cancelled only after the new ones are stored. A Safe's requests and printed
    ones may be sent when no command runs, so their cancellations are asked for separately.

    Raises:
        LocalError: the wallet did not do a request.
    """
    session = guard.session
    for gap in unsearched(plan.facts.unread_chains).values():
        session.report(f"warning: {gap}; this run replaces or cancels no order there")
    for clause in sale_warnings(plan):
        session.report(f"warning: {clause}")
    with guard.open_database() as store:
        save_accounts(store, plan.intent, [planner.account for planner in plan.planners])
        save_stopped_loans(store, plan)
        owner, postponed, chains = plan.facts.signer, list[Order](), session.chains()
        plan = resumed(plan, draft := draft_file(guard, owner))
        published = [one.order for one in plan.orders if _is_published(plan, one)]

        async def grant() -> bool:
            ask = OwnerRequests(chains, store, owner)
            requests, ending, changes = await _requests(guard, plan, ask, store)
            for name, text in changes:
                session.report(f"warning: {name}: {text}")
            if wallet.is_present and plan.planners and not plan.is_queued:
                requests += ask.cancellations(ending, {o.order.terms.chain for o in plan.standing})
            else:
                postponed[:] = ending
            unpaid = (
                await session.step(partial(_unaffordable, requests, chains, owner))
                if plan.is_queued
                else []
            )
            if requests:
                page = plan_page(plan, [r for r in requests if r not in unpaid], changes)
                if not await wallet.fulfil(page, session):
                    return False
            save_choices(store, plan, session.report)
            advice = " Your contract wallet holds too little, so use another account."
            unpaid = [replace(request, text=request.text + advice) for request in unpaid]
            for request in unpaid:
                text = f"warning: the keeper's account {to_checksum_address(guard.address)} needs"
                text += f" gas{', also to publish the orders' if published else ''}. {request.text}"
                session.report(text)
            if unpaid and postponed:  # the cancellations do not wait for the keeper's gas
                if not await cancel():
                    return False
                postponed.clear()
            page = WalletPage(
                "Send gas to your keeper", _STORED, [], unpaid, to_checksum_address(owner)
            )
            return await wallet.without_signatures().fulfil(page, session)

        async def cancel() -> bool:
            requests = OwnerRequests(chains, store, owner).cancellations(postponed)
            if plan.orders:
                session.report("note: the new orders are stored")
            intro = _STORED if plan.orders else "No loan needs them any longer."
            page = WalletPage(
                "Cancel your earlier orders", intro, [], requests, to_checksum_address(owner),
                plan.is_queued,
            )  # fmt: skip
            return await wallet.without_signatures().fulfil(page, session)

        with guard.user_errors():
            if not await grant():
                return False
        for account, order in _replaced(plan, store):
            if order not in postponed:  # it is not cancelled, because another loan uses it
                store.remove_signed(account, digest(order))
        for loan in plan.facts.loans:
            if stop := plan.intent.of(loan.account.venue).suspended_stop:
                session.report(f"warning: at {loan.account.venue}, {stop.suspension_text}")
        if published:
            await _publish(guard, store, draft, published)
        with guard.user_errors():
            if postponed and not await cancel():
                return False
        for loan in plan.facts.loans:
            if plan.intent.of(loan.account.venue).excluded:
                store.remove_account(loan.account)
        return True


def _is_published(plan: OrderPlan, planned: PlannedOrder) -> bool:
    sale = _sale_of(plan, planned)
    return (sale or plan.intent.of(planned.account.venue)).terms.publish


def _sale_of(plan: OrderPlan, planned: PlannedOrder) -> ChosenSale | None:
    job = planned.funds.symbol, is_stop_loss(planned.order)
    sales = plan.intent.of(planned.account.venue).sales if is_sale(planned.order) else ()
    return next((one for one in sales if (one.collateral, bool(one.stop_loss)) == job), None)


async def _unaffordable(
    requests: Sequence[WalletRequest], chains: Chains, owner: bytes
) -> list[WalletRequest]:
    """Return the payments above an owner's balance. One of them would revert a Safe's batch."""
    return [
        request
        for request in requests
        if isinstance(call := request.content, BridgeCall)
        and call.value
        and call.value > (await chains[call.chain].balances([owner]))[0]
    ]


def resumed(plan: OrderPlan, path: Path) -> OrderPlan:
    """Return a plan with the orders of an unfinished run for the same choices; write the draft."""
    plan, draft = with_draft(plan, read_draft(path))
    if plan.orders:
        write_draft(path, draft)
    return plan


def with_draft(plan: OrderPlan, stored: Mapping[str, Order]) -> tuple[OrderPlan, dict[str, Order]]:
    """Return a plan with a draft's orders for the same choices, and the draft that follows."""
    options = {planner.account.venue: planner.options for planner in plan.planners}

    def name(planned: PlannedOrder) -> str:
        terms, account = planned.order.terms, planned.account
        limit = plan.intent.of(account.venue).daily_limit  # a default limit moves with the debt
        settings = structs.replace(account.settings, daily_limit=limit)
        choices = _sale_of(plan, planned) or options[account.venue]
        account = structs.replace(account, settings=settings)
        parts = account, choices, terms.epoch, terms.funds.approved_token
        return f"{account.venue}\n{order_text.order_title(planned)} {parts}"

    # An order's salt is the time at which it was planned.
    earlier = {
        key: order
        for key, order in stored.items()
        if CLOCK.unix() - order.terms.salt
        < min(DRAFT_S, (order.terms.until - order.terms.salt) // 2)
    }

    def drafted(planned: PlannedOrder) -> PlannedOrder:
        order = earlier.get(name(planned), planned.order)
        is_outgrown = 3 * order.terms.limits.daily < 2 * planned.order.terms.limits.daily
        return planned if is_outgrown else replace(planned, order=order)

    unfinished = [one for one in plan.kept if one.order in earlier.values()]
    orders = [*unfinished, *map(drafted, plan.orders)]
    # The orders of other loans stay, because this run may have failed to find those loans.
    draft = {key: one for key, one in earlier.items() if key.partition("\n")[0] not in options}
    kept = [one for one in plan.kept if one not in unfinished]
    draft |= {name(one): one.order for one in orders}
    return replace(plan, orders=orders, kept=kept, drafted=tuple(earlier.values())), draft


def _stored_orders(plan: OrderPlan, store: GuardStore) -> list[tuple[GuardedAccount, Order]]:
    """Return the owner's stored orders on the chains that were read, each with its account."""
    facts, stored = plan.facts, store.signed_orders()
    return [
        (account, signed.order)
        for account in store.guarded_accounts()
        for signed in stored.get(account.key, ())
        if signed.order.terms.owner == facts.signer and signed.order.terms.chain in facts.epochs
    ]


def _replaced(plan: OrderPlan, store: GuardStore) -> list[tuple[GuardedAccount, Order]]:
    """Return those of `_stored_orders` that the plan ends."""
    ending = {(account.key, order) for account, order in plan.ending}
    ending -= {(planned.account.key, planned.order) for planned in plan.orders}
    return [held for held in _stored_orders(plan, store) if (held[0].key, held[1]) in ending]


async def _requests(
    guard: GuardContext, plan: OrderPlan, ask: OwnerRequests, store: GuardStore
) -> tuple[list[WalletRequest], list[Order], order_text.Rows]:
    """Return the new orders' requests, the orders to cancel, and what the owner loses with those.

    The orders to cancel include any whose cancellation a reorg has undone.
    """
    found, new = plan.facts.found, [planned.order for planned in plan.orders]
    step, undone = guard.session.step, list[Order]()
    for chain in plan.facts.epochs:
        undone += await step(partial(ask.review_orders, chain), chain=chain)
    replaced = _replaced(plan, store)
    kept = new + [held[1] for held in _stored_orders(plan, store) if held not in replaced]
    requests, estimates = [], stored_gas_estimates(guard.settings.store_file)
    for chain in dict.fromkeys(one.order.terms.chain for one in plan.standing):
        local = [planned for planned in plan.orders if planned.order.terms.chain == chain]
        requests.append(ask.deployment(chain))
        for sharing in by_allowance([one for one in kept if one.terms.chain == chain]).values():
            if planned := next((one for one in plan.standing if one.order in sharing), None):
                requests += await step(partial(ask.approval, planned, sharing), chain=chain)
        if local and found.is_contract[chain]:
            requests.append(ask.presignature(local))
        else:
            for order in dict.fromkeys(one.order for one in local):
                requests.append(ask.signature([one for one in local if one.order == order]))
        is_resumed = any(planned.order in plan.drafted for planned in local)
        gas = partial(ask.gas, chain, guard.address, kept, estimates, is_resumed=is_resumed)
        requests.append(await step(gas, chain=chain))
    ending = list(dict.fromkeys(order for _, order in replaced if order not in kept))
    undone += [order for loan in plan.facts.loans for order in loan.retired]
    undone = [order for order in undone if order not in kept]
    renewed = {planned.account.key for planned in plan.orders}
    lost = [order for account, order in replaced if order in ending and account.key in renewed]
    standing = [planned.order for planned in plan.standing]
    sales = [one for one in kept if new and one not in new and is_sale(one)]
    return requests, ending + undone, order_text.renewal_rows(standing, lost, sales, found.funds)


async def _publish(
    guard: GuardContext, store: GuardStore, draft: Path, orders: Sequence[Order]
) -> None:
    """Announce the protection orders among these, with the gas that the guard has just received."""
    sender = sender_for(keys.load_from_config(guard.settings), SenderRole.SETTLEMENT)
    stored = {signed.order: signed for some in store.signed_orders().values() for signed in some}
    # A repeated command resumes a chain's unfinished batch, and the draft lists the finished ones.
    batches, drafted = defaultdict(list), read_draft(draft)
    by_key = {PUBLISHED_KEY + digest(order).hex(): order for order in orders}
    for key, order in by_key.items():
        if isinstance(order, ProtectionOrder) and key not in drafted:
            call = calls.publish_call(SignedProtectOrder(order, stored[order].signature))
            batches[call.chain].append(BatchCall(call.to, call.data, min_gas=PUBLISH_GAS))
    for chain, batch in batches.items():
        await guard.session.send(chain, sender, batch)
        drafted |= {key: one for key, one in by_key.items() if one.terms.chain == chain}
        write_draft(draft, drafted)
    if batches:
        guard.session.report(
            f"note: a keeper that starts serving more than {LOOKBACK_S // DAY_S} days from now will"
            " not find these orders. Renew them by then to publish them again."
        )
