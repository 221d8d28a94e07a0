"""Have an owner's wallet grant the planned orders, and publish them if the owner wants."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

from eth_utils.address import to_checksum_address

from keeper.bridges.port import BridgeCall
from keeper.common.clock import CLOCK
from keeper.guard.formatting import approx_dollars
from keeper.guard.history import DAY_S
from keeper.guard.orders import calls
from keeper.guard.orders.funding.published import LOOKBACK_S
from keeper.guard.orders.model import Order, ProtectionOrder, SignedProtectOrder, Source
from keeper.guard.orders.typed_data import digest
from keeper.guard.rescue import GuardedAccount
from keeper.guard.setup import text as order_text
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.drafts import DRAFT_S, PUBLISHED_KEY, draft_file, read_draft, write_draft
from keeper.guard.setup.plan import PlannedOrder
from keeper.guard.setup.requests import OwnerRequests, by_allowance
from keeper.guard.setup.search import Chains, OrderPlan
from keeper.guard.setup.wallet import Wallet, WalletPage, WalletRequest
from keeper.guard.store import GuardStore
from keeper.settings import keys
from keeper.transactions.accounts import sender_for
from keeper.transactions.calls import BatchCall
from keeper.transactions.ledger import stored_gas_estimates
from keeper.transactions.request import SenderRole

PUBLISH_GAS = 200_000
"""A node that lags behind the contract's deployment estimates only the gas of a plain transfer."""
_STORED = "Your keeper has stored the new orders."


async def grant_orders(
    guard: GuardContext,
    plan: OrderPlan,
    wallet: Wallet,
    *,
    publish: bool,
    on_stored: Callable[[], None] = lambda: None,
) -> bool:
    """Get a plan's orders signed, approved and stored. Return False if requests were only printed.

    Replaced orders are cancelled only after the new ones are stored. A Safe's requests and printed
    ones may be sent when no command runs, so their cancellations are asked for separately.

    Raises:
        LocalError: the wallet did not do a request.
    """
    session = guard.session
    with guard.open_database() as store:
        for account in {planned.account for planned in plan.keeper_orders}:
            stored = store.signed_orders().get(account.key, ())
            earlier = [one.order for one in stored if one.order.terms.owner == guard.address]
            store.remove_signed(account, *map(digest, earlier))
        for planned in plan.keeper_orders:
            store.save_signed(planned.account, SignedProtectOrder(planned.order))
        if not plan.orders:
            return True
        draft = draft_file(guard, plan.planners[0].payer)
        plan = replace(plan, orders=_drafted(draft, plan))

        owner, postponed, chains = plan.planners[0].payer, list[Order](), session.chains()

        async def grant() -> bool:
            ask = OwnerRequests(chains, store, owner)
            requests, ending, changes = await _requests(guard, plan, ask, store)
            for name, text in changes:
                session.report(f"warning: {name}: {text}")
            if wallet.is_present and not plan.is_queued:
                requests += ask.cancellations(ending, {o.order.terms.chain for o in plan.orders})
            else:
                postponed[:] = ending
            unpaid = (
                await session.step(partial(_unaffordable, requests, chains, owner))
                if plan.is_queued
                else []
            )
            page = _page(plan, guard.address, [r for r in requests if r not in unpaid], changes)
            if not await wallet.fulfil(page, session):
                return False
            on_stored()
            advice = " Your contract wallet holds too little, so use another account."
            unpaid = [replace(request, text=request.text + advice) for request in unpaid]
            for request in unpaid:
                text = f"warning: the keeper's account {to_checksum_address(guard.address)} needs"
                text += f" gas{', also to publish the orders' * publish}. {request.text}"
                session.report(text)
            if unpaid and postponed:  # the cancellations do not wait for the keeper's gas
                if not await cancel():
                    return False
                postponed.clear()
            page = WalletPage("Send gas to your keeper", _STORED, [], unpaid, page.account)
            return await wallet.without_signatures().fulfil(page, session)

        async def cancel() -> bool:
            requests = OwnerRequests(chains, store, owner).cancellations(postponed)
            session.report("note: the new orders are stored")
            page = WalletPage(
                "Cancel your earlier orders", _STORED, [], requests, to_checksum_address(owner),
                plan.is_queued,
            )  # fmt: skip
            return await wallet.without_signatures().fulfil(page, session)

        with guard.user_errors():
            if not await grant():
                return False
        for account, order in _replaced(plan, store):
            if order not in postponed:  # it is not cancelled, because another loan uses it
                store.remove_signed(account, digest(order))
        if publish:
            await _publish(guard, store, draft, [planned.order for planned in plan.orders])
        with guard.user_errors():
            return not postponed or await cancel()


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


def _drafted(path: Path, plan: OrderPlan) -> list[PlannedOrder]:
    """Return a plan's orders as an unfinished run with the same options made them; store them."""

    def name(planned: PlannedOrder) -> str:
        terms, planner = planned.order.terms, plan.planners[0]
        parts = planned.account, planner.options, terms.epoch, terms.funds.approved_token
        return f"{planned.account.venue}\n{order_text.order_title(planned)} {parts}"

    earlier = read_draft(path)
    # An order's salt is the time at which it was planned.
    oldest = CLOCK.unix() - min(DRAFT_S, plan.planners[0].options.days * 86_400 // 2)
    earlier = {key: order for key, order in earlier.items() if order.terms.salt > oldest}
    orders = [replace(one, order=earlier.get(name(one), one.order)) for one in plan.orders]
    # The orders of other loans stay, because this run may have failed to find those loans.
    venues = {planner.account.venue for planner in plan.planners}
    draft = {key: one for key, one in earlier.items() if key.partition("\n")[0] not in venues}
    draft |= {name(one): one.order for one in orders}
    write_draft(path, draft)
    return orders


def purpose_of(order: Order) -> object:
    """Return what a new order must share with an account's earlier ones to replace them."""
    funds = order.terms.funds
    if isinstance(order, ProtectionOrder) and funds.source is Source.COLLATERAL:
        return funds.asset, order.action
    return "funds"


def _stored_orders(plan: OrderPlan, store: GuardStore) -> list[tuple[GuardedAccount, Order]]:
    """Return the owner's stored orders on the chains that were read, each with its account."""
    first, stored = plan.planners[0], store.signed_orders()
    return [
        (account, signed.order)
        for account in store.guarded_accounts()
        for signed in stored.get(account.key, ())
        if signed.order.terms.owner == first.payer and signed.order.terms.chain in first.epochs
    ]


def _replaced(plan: OrderPlan, store: GuardStore) -> list[tuple[GuardedAccount, Order]]:
    """Return those of `_stored_orders` that a new order of the same account replaces."""
    new = [planned.order for planned in plan.orders]
    purposes = {(planned.account.key, purpose_of(planned.order)) for planned in plan.orders}
    return [
        (account, order)
        for account, order in _stored_orders(plan, store)
        if order not in new and (account.key, purpose_of(order)) in purposes
    ]


async def _requests(
    guard: GuardContext, plan: OrderPlan, ask: OwnerRequests, store: GuardStore
) -> tuple[list[WalletRequest], list[Order], order_text.Rows]:
    """Return the new orders' requests, the orders to cancel, and what the owner loses with those.

    The orders to cancel include any whose cancellation a reorg has undone.
    """
    found, new = plan.planners[0].found, [planned.order for planned in plan.orders]
    step, undone = guard.session.step, list[Order]()
    for chain in plan.planners[0].epochs:
        undone += await step(partial(ask.review_orders, chain), chain=chain)
    replaced = _replaced(plan, store)
    kept = new + [held[1] for held in _stored_orders(plan, store) if held not in replaced]
    requests, estimates = [], stored_gas_estimates(guard.settings.store_file)
    for chain in dict.fromkeys(order.terms.chain for order in new):
        local = [planned for planned in plan.orders if planned.order.terms.chain == chain]
        requests.append(ask.deployment(chain))
        for sharing in by_allowance([one for one in kept if one.terms.chain == chain]).values():
            if planned := next((one for one in local if one.order in sharing), None):
                requests += await step(partial(ask.approval, planned, sharing), chain=chain)
        if found.is_contract[chain]:
            requests.append(ask.presignature(local))
        else:
            for order in dict.fromkeys(one.order for one in local):
                requests.append(ask.signature([one for one in local if one.order == order]))
        gas = partial(ask.gas, chain, guard.address, kept, estimates)
        requests.append(await step(gas, chain=chain))
    ending = list(dict.fromkeys(order for _, order in replaced if order not in kept))
    undone = [order for order in undone if order not in kept]
    sales = [one for one in kept if one not in new and purpose_of(one) != "funds"]
    return requests, ending + undone, order_text.renewal_rows(new, ending, sales, found.funds)


def _page(
    plan: OrderPlan, keeper: bytes, requests: Sequence[WalletRequest], changes: order_text.Rows
) -> WalletPage:
    first = plan.planners[0]
    distinct = list({planned.order: planned for planned in plan.orders}.values())
    accounts = [
        order_text.loan_row(planner.position)
        if planner.position
        else (planner.account.venue, "An account at an exchange.")
        for planner in plan.planners
    ]
    cost = approx_dollars(sum(map(order_text.max_cost, distinct)))
    return WalletPage(
        "Protect your position" + "s" * (len(accounts) > 1),
        f"Your funds stay in {to_checksum_address(first.payer)} until an order below needs them."
        f" All these orders together can cost you at most {cost} in fees and slippage, at today's"
        " prices. A sale can cost more while its oracle's price is below the market's."
        " The contract that enforces them has not been audited: a fault in it could lose"
        " what you approve. You can revoke all orders at any time.",
        [
            ("What is protected", accounts),
            *([("Check your earlier orders", changes)] if changes else []),
            *([("Your funds", rows)] if (rows := plan.funds_rows()) else []),
            *(
                (
                    f"Order {number}: {order_text.order_title(one)}",
                    order_text.order_rows(one, keeper),
                )
                for number, one in enumerate(distinct, 1)
            ),
        ],
        requests,
        to_checksum_address(first.payer),
        queued=plan.is_queued,
    )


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
