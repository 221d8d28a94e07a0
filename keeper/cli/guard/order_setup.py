"""Plan an owner's orders, have its wallet grant them, and publish them if it wants.

    funds on all chains ─▶ orders (order_plan.py) ─▶ draft file ─▶ requests (order_requests.py)

The draft file keeps the orders until the command has ended. A repeated command with the same
options therefore asks for the same orders, for which a Safe's other owners may need days.
"""

import json
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from eth_utils.address import to_checksum_address

from keeper.bridges import known
from keeper.bridges.port import BridgeCall
from keeper.bridges.settings import bridges_of_home
from keeper.chain.evm.client import EvmChain
from keeper.cli.common.amounts import chain_id
from keeper.cli.common.onchain import send
from keeper.cli.common.output import console
from keeper.cli.common.wallet import WalletPage, WalletRequest
from keeper.cli.guard import order_text
from keeper.cli.guard.context import GuardContext
from keeper.cli.guard.order_plan import AUTO_FUNDS, OrderOptions, OrderPlanner, PlannedOrder
from keeper.cli.guard.order_requests import OwnerRequests, by_allowance
from keeper.cli.guard.order_routes import routes_to_chain, routes_to_exchange, takes_deposit_orders
from keeper.cli.guard.owner_wallet import OwnerWallet
from keeper.common.errors import ConfigError, UnreachableError
from keeper.common.formatting import chain_name
from keeper.common.hex_input import read_address
from keeper.common.text import printable
from keeper.common.units import ChainId
from keeper.guard.discovery.funds import FoundFunds, FundsKind, OwnerFunds, find_funds
from keeper.guard.discovery.search import noting, unsearched
from keeper.guard.formatting import approx_dollars
from keeper.guard.history import DAY_S
from keeper.guard.loans.protocols import BUILT_IN
from keeper.guard.market import read_outputs, read_position
from keeper.guard.orders import calls, reads
from keeper.guard.orders.funding.published import LOOKBACK_S
from keeper.guard.orders.model import Loan, Order, ProtectionOrder, SignedProtectOrder, Source
from keeper.guard.orders.typed_data import digest, dumps, loads
from keeper.guard.outages import outlasting
from keeper.guard.position import Position
from keeper.guard.rescue import GuardedAccount
from keeper.guard.store import GuardStore
from keeper.guard.wiring import Markets
from keeper.settings import keys
from keeper.transactions.accounts import sender_for
from keeper.transactions.calls import BatchCall
from keeper.transactions.ledger import stored_gas_estimates
from keeper.transactions.request import SenderRole

DRAFT_S = 14 * 86_400
"""An older draft is planned again, because its amounts rest on old prices."""
KEEPER_ORDER_DAYS = 3_650
"""Orders for the keeper's own wallet protect no funds from its key, so they need no renewal."""
PUBLISH_GAS = 200_000
"""A node that lags behind the contract's deployment estimates only the gas of a plain transfer."""
_PUBLISHED = "published "
_STORED = "Your keeper has stored the new orders."
Chains = Mapping[ChainId, EvmChain]


@dataclass(frozen=True, slots=True)
class OrderPlan:
    """The planner of each account, and the orders for the owner's and for the keeper's wallet."""

    planners: Sequence[OrderPlanner]
    orders: Sequence[PlannedOrder]
    keeper_orders: Sequence[PlannedOrder]

    @property
    def is_queued(self) -> bool:
        """Whether the owner is a contract wallet, whose other owners may confirm later."""
        return any(self.planners[0].found.is_contract[one.order.terms.chain] for one in self.orders)

    def funds_rows(self) -> order_text.Rows:
        """Return the owner's funds, and what could not be searched."""
        used = [planned.funds for planned in self.orders]
        return order_text.funds_rows(self.planners, used) + [
            (part, f"{gap}. --funds CHAIN:0x… names funds directly.")
            for part, gap in unsearched(self.planners[0].found.failures).items()
        ]


def loan_of(guard: GuardContext, account: GuardedAccount) -> Loan | None:
    """Return how the contract names an account's loan; None at a venue that it does not serve."""
    row = {} if guard.is_exchange(account.venue) else guard.venue(account.venue)
    if row.get("kind") not in BUILT_IN:
        return None
    market = bytes.fromhex(account.venue.partition("/0x")[2]).rjust(32, b"\0")
    return Loan(read_address(row.get("pool") or row["blue"]), account.owner, market)


def plan_orders(
    guard: GuardContext,
    accounts: Sequence[GuardedAccount],
    options: OrderOptions,
    fitted: Collection[bytes] = (),
) -> OrderPlan | None:
    """Return the orders for some accounts of one owner, or None if no venue supports orders.

    `fitted` has the keys of the accounts whose daily limit may be raised to suit the funds.

    Raises:
        ConfigError: the options name something that no account can use.
    """
    accounts = [
        account
        for account in accounts
        if loan_of(guard, account) or takes_deposit_orders(guard.settings, account)
    ]
    if not accounts:
        return None
    owner = accounts[0].owner
    with guard.open_database() as store:
        earlier = [
            signed.order
            for account in accounts
            for signed in store.signed_orders().get(account.key, ())
            if signed.order.terms.owner == owner
        ]
    # The first run of a renewal moves expired orders out of use. The draft still has their vaults.
    seen = [*earlier, *_read_draft(draft_file(guard, owner)).values()]
    planners = guard.on_chains(partial(_planners, guard, accounts, owner, options, seen))
    unread = {order.terms.chain for order in earlier} - planners[0].epochs.keys()
    if unread and AUTO_FUNDS in (text.strip().lower() for text in options.funds):
        raise UnreachableError(
            f"{chain_name(min(unread))} cannot be read, so new orders would leave out the funds"
            " that earlier orders use there",
            remedy="repeat the command later, or name other funds with --funds",
        )
    if options.funds or not (options.sell or options.stop_loss or options.keeper_funds):
        chosen = _chosen_funds(planners, options.funds or [AUTO_FUNDS])
        planners = [
            planner.with_fitted_limit(funds) if planner.account.key in fitted else planner
            for planner, funds in zip(planners, chosen, strict=True)
        ]
        accounts = [planner.account for planner in planners]
    orders = _funding_orders(planners, options.funds)
    if options.sell or options.stop_loss:
        sales = list(filter(None, (planner.sale() for planner in planners)))
        if not sales or (options.stop_loss and len(sales) > 1):
            raise ConfigError(
                "a stop loss is for one loan"
                if sales
                else f"no loan has the collateral {options.sell!r}",
                where="--sell, --stop-loss",
                remedy="`keeper guard explain` shows the collateral; --venue selects a loan",
            )
        orders += sales
    own: list[PlannedOrder] = []
    if options.keeper_funds:
        keeper_planners = guard.on_chains(
            partial(_planners, guard, accounts, guard.address, options, ())
        )
        own = _funding_orders(list(map(_for_keeper, keeper_planners)), options.keeper_funds)
    plan = OrderPlan(planners, orders, [one for one in own if _needs_order(one)])
    if options.funds and not orders:
        found = "; ".join(f"{name}: {text}" for name, text in plan.funds_rows())
        raise ConfigError(
            f"the address has no funds that an order can use{f' ({found})' * bool(found)}",
            where="ADDRESS",
            remedy="name a token that it will hold, as in --funds base:USDC, or allow a sale of"
            " collateral with --sell",
        )
    return plan


def _for_keeper(planner: OrderPlanner) -> OrderPlanner:
    """Return a planner for the keeper's own wallet, from which native tokens can be sent too."""
    native = [
        replace(funds, kind=FundsKind.NATIVE, symbol=funds.symbol[1:])
        for funds in planner.found.funds
        if funds.symbol == "W" + (known.native_symbol(funds.chain) or "ETH")
    ]
    options = replace(
        planner.options, fee_ppm=0, fixed_fee=0, executors=(planner.payer,), anyone=False,
        days=KEEPER_ORDER_DAYS, total=KEEPER_ORDER_DAYS * planner.account.settings.daily_limit,
    )  # fmt: skip
    found = replace(planner.found, funds=[*planner.found.funds, *native])
    return replace(planner, options=options, found=found, routes=())


def _needs_order(planned: PlannedOrder) -> bool:
    """Return False for the keeper's balance of the debt's token, with which it repays directly."""
    order = planned.order
    assert isinstance(order, ProtectionOrder)
    return bool(order.swaps or order.action or order.terms.funds.source is not Source.TOKEN)


def _chosen_funds(planners: Sequence[OrderPlanner], texts: Sequence[str]) -> list[list[OwnerFunds]]:
    """Return each account's funds for some `--funds`, each of which must suit at least one."""
    chosen: list[list[OwnerFunds]] = [[] for _ in planners]
    for text in texts:
        refusals = []
        for planner, funds in zip(planners, chosen, strict=True):
            try:
                funds += planner.chosen(text)
            except ConfigError as error:
                refusals.append(error)
        if len(refusals) == len(planners):
            raise refusals[0]
    return [list(dict.fromkeys(funds)) for funds in chosen]


def _funding_orders(planners: Sequence[OrderPlanner], texts: Sequence[str]) -> list[PlannedOrder]:
    return [
        planned
        for planner, funds in zip(planners, _chosen_funds(planners, texts), strict=True)
        for planned in planner.funding_orders(funds)
    ]


async def _planners(
    guard: GuardContext,
    accounts: Sequence[GuardedAccount],
    payer: bytes,
    options: OrderOptions,
    earlier: Sequence[Order],
    chains: Chains,
) -> list[OrderPlanner]:
    settings, markets = guard.settings, Markets(guard.settings, chains)
    positions = {
        account: await read_position(markets.get(account.venue), account.owner)
        for account in accounts
        if loan_of(guard, account)
    }
    positions = {account: position for account, position in positions.items() if position.debts}
    routes = {
        account: routes_to_chain(settings, account, positions[account].chain)
        if account in positions
        else routes_to_exchange(settings, account)
        for account in accounts
    }
    named = _named_tokens(guard, [*options.funds, *options.keeper_funds], list(positions.values()))
    bridged = {(route.origin, route.token) for some in routes.values() for route in some}
    for chain, token in bridged:
        named.get(chain, []).append(token)
    vaults = [
        (order.terms.chain, order.terms.funds.share)
        for order in earlier
        if order.terms.funds.source is Source.SHARES
    ]

    async def search() -> tuple[FoundFunds, dict[ChainId, int]]:
        found = await find_funds(chains, settings.venues, payer, named, bridged, vaults)
        return found, await _epochs(chains, found, payer)

    found, epochs = await outlasting(search, lambda result: result[0].failures)
    for position in positions.values():
        if position.chain not in epochs:
            cause = found.failures[known.chain_name(position.chain)]
            raise UnreachableError(f"{chain_name(position.chain)} cannot be read: {cause}")
    return [
        OrderPlanner(
            account, options, positions.get(account), loan_of(guard, account), found, payer,
            routes[account], epochs, int(time.time()),
        )
        for account in accounts
    ]  # fmt: skip


def _named_tokens(
    guard: GuardContext, texts: Sequence[str], positions: Sequence[Position]
) -> dict[ChainId, list[bytes]]:
    """Return for each chain the tokens of the loans, of the bridges and of the options."""
    named: dict[ChainId, list[bytes]] = {chain: [] for chain in guard.settings.endpoints}
    for position in positions:
        named[position.chain] += [part.token for part in (*position.debts, *position.collaterals)]
    for bridge in bridges_of_home(guard.settings):
        for crossing in bridge.crossings():
            named.get(crossing.origin, []).append(bridge.tokens(crossing)[0])
    for text in texts:
        place, _, token = text.strip().rpartition(":")
        if place and chain_id(place) not in named:
            raise ConfigError(
                f"this home has no endpoint for the chain {place!r}",
                where="--funds",
                remedy=f"choose one of: {', '.join(map(known.chain_name, named))}",
            )
        for chain in named if token.lower().startswith("0x") else ():
            named[chain] += [read_address(token)] if chain_id(place) in (None, chain) else []
    return named


async def _epochs(chains: Chains, found: FoundFunds, payer: bytes) -> dict[ChainId, int]:
    epochs = {}
    for chain in chains:
        if (name := known.chain_name(chain)) not in found.failures:
            with noting(found.failures, name):
                (output,) = await read_outputs(chains[chain], [reads.epoch_read(payer)])
                epochs[chain] = reads.epoch_of(output)
    return epochs


def grant_orders(
    guard: GuardContext,
    plan: OrderPlan,
    wallet: OwnerWallet,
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

        owner, postponed = plan.planners[0].payer, list[Order]()

        async def grant(chains: Chains) -> bool:
            ask = OwnerRequests(chains, store, owner)
            requests, ending, changes = await _requests(guard, plan, ask, store)
            for name, text in changes:
                console(err=True).print(printable(f"warning: {name}: {text}"), markup=False)
            if wallet.is_present and not plan.is_queued:
                requests += ask.cancellations(ending, {o.order.terms.chain for o in plan.orders})
            else:
                postponed[:] = ending
            unpaid = await _unaffordable(requests, chains, owner) if plan.is_queued else []
            page = _page(plan, guard.address, [r for r in requests if r not in unpaid], changes)
            if not await wallet.fulfil(page, chains, guard.settings):
                return False
            on_stored()
            advice = " Your contract wallet holds too little, so use another account."
            unpaid = [replace(request, text=request.text + advice) for request in unpaid]
            for request in unpaid:
                text = f"warning: the keeper's account {to_checksum_address(guard.address)} needs"
                text += f" gas{', also to publish the orders' * publish}. {request.text}"
                console(err=True).print(printable(text), markup=False)
            if unpaid and postponed:  # the cancellations do not wait for the keeper's gas
                if not await cancel(chains):
                    return False
                postponed.clear()
            page = WalletPage("Send gas to your keeper", _STORED, [], unpaid, page.account)
            return await replace(wallet, signatures=()).fulfil(page, chains, guard.settings)

        async def cancel(chains: Chains) -> bool:
            requests = OwnerRequests(chains, store, owner).cancellations(postponed)
            console(err=True).print("note: the new orders are stored")
            page = WalletPage(
                "Cancel your earlier orders", _STORED, [], requests, to_checksum_address(owner),
                plan.is_queued,
            )  # fmt: skip
            return await replace(wallet, signatures=()).fulfil(page, chains, guard.settings)

        if not guard.on_chains(grant):
            return False
        for account, order in _replaced(plan, store):
            if order not in postponed:  # it is not cancelled, because another loan uses it
                store.remove_signed(account, digest(order))
        if publish:
            _publish(guard, store, draft, [planned.order for planned in plan.orders])
        return not postponed or guard.on_chains(cancel)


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


def draft_file(guard: GuardContext, owner: bytes) -> Path:
    """Return where the orders of an owner's unfinished set-up are kept."""
    return guard.settings.home / f"orders-{owner.hex()}.json"


def forget_draft(path: Path, venues: Collection[str]) -> None:
    """Remove some venues' orders from a draft. A Safe may still be confirming the others."""
    draft = {k: one for k, one in _read_draft(path).items() if k.partition("\n")[0] not in venues}
    pending = [order for key, order in draft.items() if not key.startswith(_PUBLISHED)]
    if pending:
        _write_draft(path, {key: order for key, order in draft.items() if order in pending})
    else:
        path.unlink(missing_ok=True)


def _read_draft(path: Path) -> dict[str, Order]:
    with suppress(OSError, ValueError, AttributeError, TypeError):  # a damaged draft is replaced
        return {key: loads(text).order for key, text in json.loads(path.read_bytes()).items()}
    return {}


def _write_draft(path: Path, draft: Mapping[str, Order]) -> None:
    path.write_text(json.dumps({key: dumps(SignedProtectOrder(one)) for key, one in draft.items()}))


def _drafted(path: Path, plan: OrderPlan) -> list[PlannedOrder]:
    """Return a plan's orders as an unfinished run with the same options made them; store them."""

    def name(planned: PlannedOrder) -> str:
        terms, planner = planned.order.terms, plan.planners[0]
        parts = planned.account, planner.options, terms.epoch, terms.funds.approved_token
        return f"{planned.account.venue}\n{order_text.order_title(planned)} {parts}"

    earlier = _read_draft(path)
    # An order's salt is the time at which it was planned.
    oldest = time.time() - min(DRAFT_S, plan.planners[0].options.days * 86_400 // 2)
    earlier = {key: order for key, order in earlier.items() if order.terms.salt > oldest}
    orders = [replace(one, order=earlier.get(name(one), one.order)) for one in plan.orders]
    # The orders of other loans stay, because this run may have failed to find those loans.
    venues = {planner.account.venue for planner in plan.planners}
    draft = {key: one for key, one in earlier.items() if key.partition("\n")[0] not in venues}
    draft |= {name(one): one.order for one in orders}
    _write_draft(path, draft)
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
    undone = [one for chain in plan.planners[0].epochs for one in await ask.review_orders(chain)]
    replaced = _replaced(plan, store)
    kept = new + [held[1] for held in _stored_orders(plan, store) if held not in replaced]
    requests, estimates = [], stored_gas_estimates(guard.settings.store_file)
    for chain in dict.fromkeys(order.terms.chain for order in new):
        local = [planned for planned in plan.orders if planned.order.terms.chain == chain]
        requests.append(ask.deployment(chain))
        for sharing in by_allowance([one for one in kept if one.terms.chain == chain]).values():
            if planned := next((one for one in local if one.order in sharing), None):
                requests += await ask.approval(planned, sharing)
        if found.is_contract[chain]:
            requests.append(ask.presignature(local))
        else:
            for order in dict.fromkeys(one.order for one in local):
                requests.append(ask.signature([one for one in local if one.order == order]))
        requests.append(await ask.gas(chain, guard.address, kept, estimates))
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


def _publish(guard: GuardContext, store: GuardStore, draft: Path, orders: Sequence[Order]) -> None:
    """Announce the protection orders among these, with the gas that the guard has just received."""
    sender = sender_for(keys.load_from_config(guard.settings), SenderRole.SETTLEMENT)
    stored = {signed.order: signed for some in store.signed_orders().values() for signed in some}
    # A repeated command resumes a chain's unfinished batch, and the draft lists the finished ones.
    batches, drafted = defaultdict(list), _read_draft(draft)
    by_key = {_PUBLISHED + digest(order).hex(): order for order in orders}
    for key, order in by_key.items():
        if isinstance(order, ProtectionOrder) and key not in drafted:
            call = calls.publish_call(SignedProtectOrder(order, stored[order].signature))
            batches[call.chain].append(BatchCall(call.to, call.data, min_gas=PUBLISH_GAS))
    for chain, batch in batches.items():
        send(guard.settings, chain, sender, batch, guard.outages)
        drafted |= {key: one for key, one in by_key.items() if one.terms.chain == chain}
        _write_draft(draft, drafted)
    if batches:
        console(err=True).print(
            f"note: a keeper that starts serving more than {LOOKBACK_S // DAY_S} days from now will"
            " not find these orders. Renew them by then to publish them again."
        )
