"""Size, request and lower an account's credit at a venue.

Keepers count a credit as fully used. Spare credit lets an order survive a move of the price, but it
also binds collateral, so the client lowers it when a withdrawal or another venue needs that.
"""

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace

from keeper.common.amounts import dollars
from keeper.common.errors import ConfigError, FlowkeeperError, UnreachableError
from keeper.common.units import ChainId, ceil_div
from keeper.contracts import encode_call, topic
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.perps import CREDIT_REQUESTED_TOPIC
from keeper.settings.network import ChainSpec
from keeper.settings.waits import DECISION_S, Waits
from keeper.snapshot.bounds import MAX_PER_ACCOUNT
from keeper.snapshot.clearing.outstanding import Place
from keeper.snapshot.queries.outcomes import Refusal, RequestKind
from keeper.snapshot.reports.answers import answered_legs, is_priced
from keeper.trader.account.figures import RESERVE_MOVE_PPM
from keeper.trader.account.final_state import FinalValues
from keeper.trader.account.newest import needed_credit, pending_orders, read_venue
from keeper.trader.account.order_queue import OwnFills, wait_for_orders
from keeper.trader.account.request_delays import RequestDelay
from keeper.trader.account.sealed import Missing
from keeper.trader.account.statement import Statement, read_statement
from keeper.trader.account.unsent import unsent_openings
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection, ContractCall
from keeper.trader.connection.waits import final_in_s, waits_on
from keeper.trader.venue.opening_turn import opening_turn


@dataclass(frozen=True, slots=True)
class Credit:
    """A credit that the keepers granted."""

    chain: ChainId
    limit_uusd: int
    expiry: int
    transaction: str


@dataclass(frozen=True, slots=True)
class CreditPlan:
    """How an account gets a credit. Amounts are in µUSD.

    Args:
        limit: the limit to request.
        lowered: the new limits of other venues, whose unused credit must be given back first.
        missing: the collateral that the account lacks even then.
        wait_s: the expected time until the credit is in force.
        warning: names a conflict with an open withdrawal.
        delay: names the cause if earlier credits hold this one back.
    """

    limit: int
    lowered: Mapping[Place, int]
    missing: int
    wait_s: int
    warning: str = ""
    delay: str = ""


def unseen_loss(connection: Connection, chain: ChainSpec, *, is_granted: bool = False) -> int:
    """Return the realised losses and fees that use a credit, because keepers had not seen them.

    The credit is a new one, or with `is_granted` the present one. Older venues give 0.
    """
    if not connection.spec.contracts_on(chain.id).credit_names_losses:
        return 0
    account, venue = connection.account, connection.address(chain, "Perps")
    (lost,), (seen,) = (
        read_venue(connection, chain, name, account) for name in ("lost", "seen_loss")
    )
    if lost > seen and not is_granted:
        with suppress(UnreachableError, ConfigError):  # without the final state, `seen` is a bound
            (seen,) = FinalValues(connection, chain, venue).read("lost")
    return int(max(0, lost - seen))


def without_unused(statement: Statement, limits: Mapping[Place, int]) -> dict[Place, int]:
    """Return a lower limit for each credit that positions and pending trades use only in part."""
    needed = {place: statement.newest.needed_credits.get(place, 0) for place in limits}
    return {place: limit for place, limit in needed.items() if limit < limits[place]}


def credits_before_loan(statement: Statement, amount_uusd: int) -> dict[ChainId, int]:
    """Return the lower limits without which keepers may refuse a loan."""
    limits = statement.after_requests().credits
    is_blocked = statement.lendable(RESERVE_MOVE_PPM, limits) < amount_uusd <= statement.lendable()
    kept = {place: statement.kept_credits.get(place, 0) for place in limits if is_blocked}
    return {place[0]: limit for place, limit in kept.items() if limit < limits[place]}


def release_for_loan(connection: Connection, amount_uusd: int) -> None:
    """Give back the unused credit that would block a loan. A failure is only reported."""
    try:
        for venue, limit in credits_before_loan(read_statement(connection), amount_uusd).items():
            lower_credit(connection, connection.chain(venue), limit)
    except FlowkeeperError as error:
        connection.progress(f"warning: unused credit may block the loan: {error}")


def unfinal_credits(inputs: Statement, chain: ChainId) -> list[int]:
    """Return the block of each request above the cut whose credit a venue has, oldest first."""
    if chain not in inputs.events or chain not in inputs.sealed.cut:
        return []
    # The words of a `CreditRequested` event are: limit, nonce.
    return [
        log.block.number
        for log in inputs.events[chain].since(inputs.sealed.cut[chain] + 1)
        if log.topics[0] == CREDIT_REQUESTED_TOPIC
        and unsigned(log.data, 0)
        and unsigned(log.data, 1) <= inputs.newest.credit_nonces.get(chain, 0)
    ]


def plan_credit(
    connection: Connection, inputs: Statement, chain: ChainSpec, needed: int, spare: int = 0
) -> CreditPlan:
    """Plan a credit of `needed`, and of as much of `spare` as delays nothing."""
    plan = _plan_by_collateral(connection, inputs, chain, needed, spare)
    if len(blocks := unfinal_credits(inputs, chain.id)) < MAX_PER_ACCOUNT:
        return plan
    heads = connection.final_head(chain.id), inputs.heads[chain.id]
    final_s = final_in_s(waits_on(connection, chain.id), blocks[-MAX_PER_ACCOUNT], *heads)
    delay = f"keepers grant no further credit while {MAX_PER_ACCOUNT} earlier ones are not final"
    return replace(plan, wait_s=max(plan.wait_s, final_s + DECISION_S), delay=delay)


def _plan_by_collateral(
    connection: Connection, inputs: Statement, chain: ChainSpec, needed: int, spare: int
) -> CreditPlan:
    place, waits = (chain.id, connection.address(chain, "Perps")), waits_on(connection, chain.id)
    others = {other: limit for other, limit in inputs.credits.items() if other != place}
    if inputs.shortfall(limits := others | {place: needed}):
        lowered = without_unused(inputs, others)
        wait_s = sum(waits_on(connection, other).close_to_cash_s for other, _ in lowered)
        missing = inputs.missing(limits | lowered)
        # A gain that an earlier step realises counts only once it is final.
        least_s = waits.decision_s if missing else waits.credit_s
        return CreditPlan(needed, lowered, missing, max(wait_s, least_s))
    views, wait_s = [inputs], waits.decision_s
    if inputs.sealed.keeper or Missing.FINAL_STATE not in inputs.unknown:
        for counted, counted_s in _as_counted(connection, inputs, waits):
            if not counted.shortfall(limits):
                views, wait_s = [inputs, counted], counted_s
                break

    def is_short(planned: Mapping[Place, int]) -> bool:
        return any(view.shortfall(planned) for view in views)

    for venue in connection.venues:  # the other side of a hedge must still fit
        other = venue.id, connection.address(venue, "Perps")
        if other not in limits and not is_short(limits | {other: needed}):
            limits[other] = needed
            break
    # The spare takes at most half of the room, because the collateral's value moves too.
    extra = bisect_left(
        range(spare), True, key=lambda more: is_short(limits | {place: needed + 2 * more})
    )
    return CreditPlan(needed + extra, {}, 0, wait_s)


def _as_counted(
    connection: Connection, inputs: Statement, waits: Waits
) -> Iterator[tuple[Statement, int]]:
    """Yield the account as keepers count it for credit, with the wait until they do.

    They count the final legs, then confirmed deposits within an allowance, and then everything.
    The estimate assumes that no other account uses the allowance.
    """
    view, marks = inputs.view, inputs.engine.marks
    final = replace(
        inputs, legs=tuple(view.final), least_credits=inputs.sealed.credits, payments=()
    )
    yield final, waits.credit_s
    advances, confirmed_s = [], 0
    rooms = {terms.chain: terms.allowance for terms in marks.parameters.chains}
    for deposit in view.deposits:
        if deposit.size and rooms[deposit.chain] and is_priced(marks, deposit):
            rate, chain = marks.rate(deposit), connection.chain(deposit.chain)
            size = min(deposit.size, rooms[chain.id] * rate.divisor // rate.price)
            rooms[chain.id] -= size * rate.price // rate.divisor
            advances.append(replace(deposit, size=size))
            blocks = marks.parameters.chain_of[chain.id].confirmations
            final_s = waits_on(connection, chain.id).final_s
            confirmed_s = max(confirmed_s, ceil_div(blocks * final_s, max(1, chain.finality_depth)))
    yield (
        replace(final, legs=answered_legs(marks, view.final, advances)),
        waits.credit_s + confirmed_s,
    )
    lagging = {*inputs.lagging_chains, *(chain for chain, _ in inputs.sealed.credits)}
    finality = (waits_on(connection, chain).decision_s for chain in lagging)
    yield inputs, max([waits.credit_s, *finality])


def refuse_uncovered(chain: ChainSpec, limit: int, missing: int) -> None:
    """Raise `RefusedError` if collateral is missing, because keepers would ignore the request."""
    if missing:
        raise RefusedError(
            f"a credit of {dollars(limit)} needs about {dollars(missing)} more collateral",
            where=f"chain {chain.id}",
            remedy="deposit on any chain with `keeper trade account deposit`, or ask for less",
        )


def set_credit(connection: Connection, chain: ChainSpec, limit: int, *, check: bool) -> Credit:
    """Set the limit that the owner names, and leave the credits at other venues as they are.

    With `check`, the part that positions use stays. Without it, anyone could liquidate them during
    an outage of the keepers, whatever the account's collateral.
    """
    if check and limit < (kept := _kept_credit(connection, chain)):
        connection.progress(
            f"{dollars(kept)} of the credit stays, because open positions use it; without it,"
            " anyone could liquidate them while keepers are down"
        )
        return lower_credit(connection, chain, kept)
    if not limit:
        return lower_credit(connection, chain, 0)
    if not check:
        return request_credit(connection, chain, limit)
    inputs = read_statement(connection)
    place = (chain.id, connection.address(chain, "Perps"))
    refuse_uncovered(chain, limit, inputs.missing({**inputs.credits, place: limit}))
    plan = plan_credit(connection, inputs, chain, limit)
    return request_credit(connection, chain, limit, plan.wait_s, check=True, cause=plan.delay)


def _kept_credit(connection: Connection, chain: ChainSpec) -> int:
    """Return the part of a credit that positions need. An older venue keeps it by itself."""
    if not connection.spec.contracts_on(chain.id).lowers_credit_freely:
        return 0
    wait_for_orders(connection, chain)
    ((granted, _, _, held),) = read_venue(connection, chain, "credit", connection.account)
    try:
        return min(int(granted), needed_credit(connection, chain)) if held else 0
    except RefusedError:  # the feed is stale
        return int(granted)


def release_after_close(connection: Connection, chain: ChainSpec) -> None:
    """Give back the credit of a venue whose last position is closed. A failure is only reported.

    Keepers count a credit until its end is final, which would delay an order at another venue. A
    wallet's owner is not asked for a second signature, and nor is a credit given back that would
    take a finality period to get again.
    """
    if connection.signer is None or len(connection.venues) < 2:
        return
    try:
        ((limit, nonce, expiry, held),) = read_venue(
            connection, chain, "credit", connection.account
        )
        if held or not limit or not waits_on(connection, chain.id).counts_reports:
            return
        if any(opening.chain == chain.id for opening in unsent_openings(connection)):
            return
        # An opening that begins meanwhile must see the lowered credit.
        with opening_turn(connection, chain.id, waits=False) as has_turn:
            (requested,) = read_venue(connection, chain, "request_nonce", connection.account)
            is_wanted = requested > nonce or pending_orders(connection, chain)
            if has_turn and not is_wanted and connection.clock(chain.id) <= expiry:
                lower_credit(connection, chain, 0)
    except FlowkeeperError as error:
        connection.progress(f"the unused credit on chain {chain.id} stays: {error}")


def lower_credit(connection: Connection, chain: ChainSpec, limit: int) -> Credit:
    """Give back the credit above a limit. An older venue needs the keepers' answer for that."""
    if not connection.spec.contracts_on(chain.id).lowers_credit_freely:
        return request_credit(connection, chain, limit)
    wait_for_orders(connection, chain)
    ((granted, nonce, expiry, _),) = read_venue(connection, chain, "credit", connection.account)
    (requested,) = read_venue(connection, chain, "request_nonce", connection.account)
    # A request of 0 gets no answer, and replaces an open one that could raise the credit again.
    functions = [("request_credit", 0)] if requested > nonce or limit >= granted else []
    functions += [("lower_credit", limit)] if limit < granted else []
    venue = connection.address(chain, "Perps")
    calls = [
        ContractCall(venue, encode_call("Perps", function, connection.index, amount))
        for function, amount in functions
    ]
    receipt = connection.send(chain.id, calls, f"lower the credit to {dollars(limit)}")
    return Credit(chain.id, min(limit, granted), expiry, receipt.transaction)


def request_credit(
    connection: Connection,
    chain: ChainSpec,
    limit: int,
    expected_s: int = 0,
    *,
    check: bool = False,
    cause: str = "",
) -> Credit:
    """Request a credit limit in µUSD, and wait until the keepers have granted it.

    `cause` is the reason for `expected_s`, if that is longer than usual.

    Raises:
        RefusedError: it was replaced, or with `check`, the collateral no longer covers it.
    """
    venue, account = connection.address(chain, "Perps"), connection.account
    call = ContractCall(venue, encode_call("Perps", "request_credit", connection.index, limit))
    receipt = connection.send(chain.id, [call], f"request a credit of {dollars(limit)}")
    nonce = unsigned(receipt.log(topic("Perps", "CreditRequested")).data, 1)
    own_fills = OwnFills(connection, chain)
    expected_s = expected_s or waits_on(connection, chain.id).credit_s
    delay = RequestDelay(connection, (RequestKind.CREDIT, chain.id, nonce), expected_s, dollars)

    def granted() -> Credit | None:
        own_fills.try_if_due()  # before contract version 7, a trigger's order holds up the credit
        ((granted_limit, granted_nonce, expiry, _),) = read_venue(
            connection, chain, "credit", account
        )
        if granted_nonce >= nonce and granted_limit != limit:
            raise RefusedError(
                f"the credit was set to {dollars(granted_limit)} instead of {dollars(limit)}",
                where=f"chain {chain.id}",
                remedy="a newer request replaced this one, or the account is insolvent",
            )
        if granted_nonce >= nonce or (not limit and connection.clock(chain.id) > expiry):
            return Credit(chain.id, limit, expiry, receipt.transaction)
        delay.check_if_due()
        if check and delay.is_uncovered:
            error = RefusedError(
                f"a credit of {dollars(limit)} was not granted; {delay.text}",
                where=f"chain {chain.id}",
                remedy="deposit, or ask for less; a new request replaces this one",
            )
            error.reason = Refusal.NOT_FREE.value
            raise error
        return (
            Credit(chain.id, 0, expiry, receipt.transaction)
            if not limit and not granted_limit
            else None
        )

    return connection.wait(
        "the keepers to grant the credit",
        granted,
        "the request stays open; keepers grant it once the deposit is final, the collateral"
        " covers it, prices are fresh, and no exit or circuit breaker is active",
        expected_s=expected_s,
        cause=lambda: delay.text or cause,
    )
