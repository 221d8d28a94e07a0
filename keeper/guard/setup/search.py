"""Read an address's facts: its loans, a signer's funds on all chains, and the signed orders."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import islice

from eth_utils.address import to_checksum_address

from keeper.bridges import known
from keeper.bridges.settings import bridges_of_home
from keeper.chain.evm.client import EvmChain
from keeper.chain.reads import read
from keeper.common.errors import ConfigError, UnreachableError
from keeper.common.formatting import chain_name
from keeper.common.hex_input import read_address
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PPM, ChainId
from keeper.guard.budget import default_limit
from keeper.guard.discovery.funds import FoundFunds, find_funds
from keeper.guard.discovery.loans import find_loans
from keeper.guard.history import usage_of
from keeper.guard.known_loan import KnownLoan
from keeper.guard.orders import reads
from keeper.guard.orders.errors import OrderProblem
from keeper.guard.orders.model import Loan, Order, ProtectionOrder, SignedProtectOrder, Source
from keeper.guard.orders.typed_data import digest
from keeper.guard.port import Phase, RescueProgress
from keeper.guard.rescue import AUTO, GuardedAccount, GuardSettings, Rescue, RescueState
from keeper.guard.setup.adoption import adopted, from_options
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.drafts import draft_file, read_draft
from keeper.guard.setup.facts import LoanFacts, OrderFacts, OwnerFacts, is_sale
from keeper.guard.setup.intent import Intent
from keeper.guard.setup.options import DEFAULT_TARGET_PPM
from keeper.guard.setup.routes import routes_to_chain, routes_to_exchange, takes_deposit_orders
from keeper.guard.setup.swap_routes import kept_debts
from keeper.guard.store import UNCANCELLED, GuardStore, OrderKey
from keeper.venues.chain_names import chain_id
from keeper.venues.loans.position import Position
from keeper.venues.loans.protocols import BUILT_IN
from keeper.venues.loans.search import noting, unsearched

Chains = Mapping[ChainId, EvmChain]


def loan_of(guard: GuardContext, account: GuardedAccount) -> Loan | None:
    """Return how the contract names an account's loan; None at a venue that it does not serve."""
    row = {} if guard.is_exchange(account.venue) else guard.venue(account.venue)
    if row.get("kind") not in BUILT_IN:
        return None
    market = bytes.fromhex(account.venue.partition("/0x")[2]).rjust(32, b"\0")
    return Loan(read_address(row.get("pool") or row["blue"]), account.owner, market)


def takes_orders(guard: GuardContext, account: GuardedAccount) -> bool:
    """Return whether orders can serve an account."""
    return bool(loan_of(guard, account)) or takes_deposit_orders(guard.settings, account)


def stored_intent(store: GuardStore, owner: bytes) -> Intent:
    """Return an address's intent, with an entry for each of its guarded accounts."""
    intent = store.intent(owner) or Intent(owner, owner)
    return intent.with_loans(
        {
            one.venue: from_options(
                owner, one.settings.daily_limit, store.order_options(one, "funds")
            )
            for one in store.guarded_accounts()
            if one.owner == owner and one.venue not in intent.loans
        }
    )


def new_account(intent: Intent, venue: str, position: Position) -> GuardedAccount:
    """Return a loan that is not guarded yet, with the address's settings as far as they suit it."""
    limit = intent.of(venue).daily_limit or default_limit(position)
    floor = intent.floor_ppm if intent.floor_ppm <= position.health_ppm else PPM
    target = DEFAULT_TARGET_PPM if intent.target_ppm is None else intent.target_ppm
    if position.rule.is_mostly_correlated:
        floor, target = PPM, AUTO
    return GuardedAccount(intent.owner, venue, GuardSettings(floor, target, limit), intent.sources)


async def find_accounts(guard: GuardContext, owner: bytes) -> list[GuardedAccount]:
    """Return an address's guarded loans, and the others that are not excluded. Nothing is stored.

    Raises:
        ConfigError, UnreachableError: there is none.
    """
    await guard.session.check_chain_ids()
    found = await find_loans(guard.session, guard.settings.venues, [owner])
    failures = unsearched(found.failures).values()
    with guard.open_database() as store:
        intent = stored_intent(store, owner)
        stored = {one.venue: one for one in store.guarded_accounts() if one.owner == owner}
    accounts = []
    for name, position in found.of(owner).items():
        if (venue := guard.section(name)) in stored:
            accounts.append(stored.pop(venue))
        elif intent.of(venue).excluded:
            guard.session.report(f"note: a loan is excluded; --venue {venue} guards it again")
        elif not position.is_repaid:
            accounts.append(new_account(intent, guard.propose_venue(name), position))
    for venue, account in stored.items():
        with suppress(ConfigError):  # it is at an exchange, or its section was removed
            if not {venue, known.chain_name(guard.venue(venue)["chain"])} & found.failures.keys():
                accounts.append(account)
    if not accounts:
        places = ", ".join(map(known.chain_name, guard.settings.endpoints)) or "no chain"
        raise (UnreachableError if failures else ConfigError)(
            "; ".join(
                [f"no loan of {to_checksum_address(owner)} was found on {places}", *failures]
            ),
            where="ADDRESS",
            remedy="check the address and the chains in keeper.toml, or name the venue with"
            " --venue. For a loan in a Safe or a proxy, give its address, and yours as --payer",
        )
    for failure in failures:
        guard.session.report(f"warning: {failure}; a loan there is not guarded")
    return accounts


async def read_facts(
    guard: GuardContext,
    accounts: Sequence[GuardedAccount],
    signer: bytes = b"",
    texts: Sequence[str] = (),
    positions: Mapping[str, Position] | None = None,
) -> OwnerFacts:
    """Return the facts of those of one owner's accounts that orders can serve.

    Args:
        guard: the home.
        accounts: at least one. They need not be stored.
        signer: by default the intent's payer.
        texts: `--funds` that replace those of the intent.
        positions: by venue, those of a running guard. It also does without the search for vaults
            in all past events, which would burden its endpoints.

    Raises:
        ConfigError: a text names a chain without an endpoint.
        UnreachableError: a loan's chain cannot be read.
    """
    owner, now_s = accounts[0].owner, CLOCK.unix_s()
    accounts = [account for account in accounts if takes_orders(guard, account)]
    with guard.open_database() as store:
        intent = stored_intent(store, owner)
        stored = store.signed_orders()
        rescues = store.rescues()
        signer = signer or intent.payer
        ended, known_loans = store.ended_orders(signer), store.known_loans()
        others = [
            other
            for other in store.guarded_accounts()
            if all(other.key != one.key for one in accounts)
            and any(
                one.order.terms.owner == signer != guard.address and not is_sale(one.order)
                for one in stored.get(other.key, ())
            )
        ]
        sale_options = {one.venue: store.order_options(one, "sales") for one in accounts}
    signed = {
        account: [one for one in stored.get(account.key, ()) if one.order.terms.owner == signer]
        for account in accounts
    }
    in_use = [one for some in signed.values() for one in some]
    retired = [
        order
        for order, block in ended.items()
        if block == UNCANCELLED
        and isinstance(order, ProtectionOrder)
        and all(one.order != order for one in in_use)
    ]
    # The first run of a renewal moves expired orders out of use. The draft still has their vaults.
    drafted = list(read_draft(draft_file(guard, signer)).values())
    with guard.user_errors():
        loans = [await _loan(guard, account, positions or {}) for account in accounts]
        names = [text for one in accounts for text in intent.of(one.venue).funds]
        names = [text for text in names if _has_endpoint(guard, text)]
        earlier = [*(one.order for one in in_use), *drafted]
        found = await _funds(guard, signer, loans, texts or names, earlier, positions is None)
        orders = [*in_use, *map(SignedProtectOrder, retired)]
        epochs, states = await _read_orders(guard, found, signer, orders)
    for index, loan in enumerate(loans):
        if loan.position and loan.position.chain not in epochs:
            cause = found.failures[known.chain_name(loan.position.chain)]
            raise UnreachableError(f"{chain_name(loan.position.chain)} cannot be read: {cause}")
        own = [rescue for rescue in rescues if rescue.account == loan.account.key]
        loan = replace(
            loan,
            signed=[
                _with_doubt(states[one.order], loan, known_loans) for one in signed[loan.account]
            ],
            retired=[
                order
                for order in retired
                if order.loan == loan.loan and states[order].total_left and states[order].left_s > 0
            ],
            spent=_spent(own, now_s),
        )
        loans[index] = replace(loan, kept_debts=await kept_debts(guard, loan, found))
    other_debt = await _debt_of(guard, others)
    facts = OwnerFacts(intent, signer, guard.address, loans, found, epochs, now_s, other_debt)
    return replace(facts, intent=adopted(facts, sale_options, drafted))


def _with_doubt(
    signed: OrderFacts, loan: LoanFacts, known_loans: Mapping[OrderKey, KnownLoan]
) -> OrderFacts:
    order = signed.order
    if not (isinstance(order, ProtectionOrder) and order.stop_price and loan.position):
        return signed
    stored = known_loans.get((loan.account.key, digest(order)))
    return replace(signed, doubt=stored.doubt(loan.position, order.token)) if stored else signed


async def _debt_of(guard: GuardContext, accounts: Sequence[GuardedAccount]) -> int:
    """Return the debt of those loans that can be read. The others must not stop a set-up."""
    debt = 0
    for account in accounts:
        with suppress(ConfigError, UnreachableError):
            debt += (await guard.position(account)).debt if loan_of(guard, account) else 0
    return debt


def _spent(rescues: Sequence[Rescue], now_s: int) -> int:
    """Return the use of a daily limit, if all rescues that are not final yet succeed."""
    applied = {
        one.id: RescueProgress(one, Phase.APPLIED)
        for one in rescues
        if one.state is RescueState.OPEN
    }
    usage = usage_of(rescues, applied, now_s)
    return usage.spent + usage.unused


async def _loan(
    guard: GuardContext, account: GuardedAccount, positions: Mapping[str, Position]
) -> LoanFacts:
    if (loan := loan_of(guard, account)) is None:
        return LoanFacts(account, None, None, routes_to_exchange(guard.settings, account))
    position = positions.get(account.venue) or await guard.position(account)
    routes = routes_to_chain(guard.settings, account, position.chain)
    return LoanFacts(account, position, loan, routes)


async def _funds(
    guard: GuardContext,
    signer: bytes,
    loans: Sequence[LoanFacts],
    texts: Sequence[str],
    earlier: Sequence[Order],
    in_events: bool,
) -> FoundFunds:
    named = _named_tokens(guard, texts, [loan.position for loan in loans if loan.position])
    bridged = {(route.origin, route.token) for loan in loans for route in loan.routes}
    for chain, token in bridged | {(one.terms.chain, one.terms.funds.asset) for one in earlier}:
        named.get(chain, []).append(token)
    vaults = [
        (order.terms.chain, order.terms.funds.share)
        for order in earlier
        if order.terms.funds.source is Source.SHARES
    ]
    venues = guard.settings.venues
    return await find_funds(
        guard.session, venues, signer, named, bridged, vaults, in_events=in_events
    )


def _has_endpoint(guard: GuardContext, text: str) -> bool:
    place = text.strip().rpartition(":")[0]
    return not place or chain_id(place) in guard.settings.endpoints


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
        if not _has_endpoint(guard, text):
            raise ConfigError(
                f"this home has no endpoint for the chain {place!r}",
                where="--funds",
                remedy=f"choose one of: {', '.join(map(known.chain_name, named))}",
            )
        for chain in named if token.lower().startswith("0x") else ():
            named[chain] += [read_address(token)] if chain_id(place) in (None, chain) else []
    return named


async def _read_orders(
    guard: GuardContext,
    found: FoundFunds,
    signer: bytes,
    orders: Sequence[SignedProtectOrder[Order]],
) -> tuple[dict[ChainId, int], dict[Order, OrderFacts]]:
    """Return the signer's epochs and its orders' facts, with one call for each chain."""
    epochs = {}
    states = {one.order: OrderFacts.unused(one.order, CLOCK.unix_s()) for one in orders}
    for chain, client in guard.session.chains().items():
        if (name := known.chain_name(chain)) in found.failures:
            continue
        local = {
            one: (reads.standing_read(one), *reads.funds_reads(one.order))
            for one in orders
            if one.order.terms.chain == chain
        }
        calls = [reads.epoch_read(signer), *(call for some in local.values() for call in some)]
        with noting(found.failures, name):
            state = await guard.session.step(partial(read, client, calls), chain=chain)
            outputs = (result.output if result.ok else b"" for result in state.results)
            epochs[chain] = reads.epoch_of(next(outputs))
            for one, some in local.items():
                own = list(islice(outputs, len(some)))
                states[one.order] = _order_facts(one, own, state.timestamp)
    return epochs, states


def _order_facts(
    signed: SignedProtectOrder[Order], outputs: Sequence[bytes], now_s: int
) -> OrderFacts:
    order = signed.order
    standing, funds = reads.standing(signed, outputs[0], now_s), reads.available(order, outputs[1:])
    facts = replace(OrderFacts.unused(order, now_s), allowance=funds.allowance)
    if standing.problem is OrderProblem.NOT_DEPLOYED:
        return facts
    problem = None if standing.problem is OrderProblem.DAILY_LIMIT else standing.problem
    if funds.problem is OrderProblem.SHARE_PRICE:
        problem = problem or funds.problem
    return replace(
        facts, daily_left=standing.daily_left, total_left=standing.total_left, problem=problem
    )
