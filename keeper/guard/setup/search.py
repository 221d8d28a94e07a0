"""Read an owner's loans and its funds on all chains, and plan the orders for them."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from keeper.bridges import known
from keeper.bridges.settings import bridges_of_home
from keeper.chain.evm.client import EvmChain
from keeper.common.clock import CLOCK
from keeper.common.errors import ConfigError, UnreachableError
from keeper.common.formatting import chain_name
from keeper.common.hex_input import read_address
from keeper.common.units import ChainId
from keeper.guard.chain_names import chain_id
from keeper.guard.discovery.funds import FoundFunds, FundsKind, OwnerFunds, find_funds
from keeper.guard.discovery.search import noting, unsearched
from keeper.guard.loans.protocols import BUILT_IN
from keeper.guard.market import read_outputs
from keeper.guard.orders import reads
from keeper.guard.orders.model import Loan, Order, ProtectionOrder, Source
from keeper.guard.position import Position
from keeper.guard.rescue import GuardedAccount
from keeper.guard.setup import text as order_text
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.drafts import (
    draft_file,
    read_draft,
)
from keeper.guard.setup.plan import AUTO_FUNDS, OrderOptions, OrderPlanner, PlannedOrder
from keeper.guard.setup.routes import routes_to_chain, routes_to_exchange, takes_deposit_orders
from keeper.transactions.session import Session

KEEPER_ORDER_DAYS = 3_650
"""Orders for the keeper's own wallet protect no funds from its key, so they need no renewal."""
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


async def plan_orders(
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
    seen = [*earlier, *read_draft(draft_file(guard, owner)).values()]
    with guard.user_errors():
        planners = await _planners(guard, accounts, owner, options, seen)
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
        with guard.user_errors():
            keeper_planners = await _planners(guard, accounts, guard.address, options, ())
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
) -> list[OrderPlanner]:
    settings, session = guard.settings, guard.session
    positions = {
        account: await guard.position(account) for account in accounts if loan_of(guard, account)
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
    found = await find_funds(session, settings.venues, payer, named, bridged, vaults)
    epochs = await _epochs(session, found, payer)
    for position in positions.values():
        if position.chain not in epochs:
            cause = found.failures[known.chain_name(position.chain)]
            raise UnreachableError(f"{chain_name(position.chain)} cannot be read: {cause}")
    return [
        OrderPlanner(
            account, options, positions.get(account), loan_of(guard, account), found, payer,
            routes[account], epochs, CLOCK.unix_s(),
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


async def _epochs(session: Session, found: FoundFunds, payer: bytes) -> dict[ChainId, int]:
    epochs = {}
    for chain, client in session.chains().items():
        if (name := known.chain_name(chain)) not in found.failures:
            with noting(found.failures, name):
                read = partial(read_outputs, client, [reads.epoch_read(payer)])
                (output,) = await session.step(read, chain=chain)
                epochs[chain] = reads.epoch_of(output)
    return epochs
