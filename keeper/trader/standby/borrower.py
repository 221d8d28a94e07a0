"""The borrower's side of standby orders (docs/how-to/standby-orders.md).

quote ─▶ lock ─▶ show ─▶ cancel ─▶ the keepers release the rest
                            └────▶ escape, without them, 7 days after the order's end
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from keeper.chain.port import Log
from keeper.common.abi import calldata
from keeper.common.amounts import dollars, format_units
from keeper.common.errors import ConfigError, FlowkeeperError, UnreachableError
from keeper.common.formatting import utc_time
from keeper.common.formulas.standby import owner_share
from keeper.common.hashing import keccak
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PPM, QUOTE_DECIMALS, symbol_text
from keeper.contracts import standby
from keeper.contracts.records.events import unsigned
from keeper.settings.network import ChainSpec, Token
from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.duties import duty_lock, max_penalty
from keeper.trader.account import arguments
from keeper.trader.account.arguments import Amount, Chain, Duration
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import (
    USDC,
    Connection,
    ContractCall,
    ExpectedEvent,
    MinedTransaction,
    find_token,
    hex_of,
)
from keeper.trader.connection.waits import slowest_decision_s
from keeper.trader.standby import quote as standby_quote
from keeper.trader.standby.evidence import (
    UNVERIFIED,
    KeeperCover,
    first_committee,
    read_committee,
    read_cover,
)
from keeper.trader.standby.orders import (
    MAX_ORDERS,
    STALE_S,
    Duties,
    LockedOrder,
    find_locks,
    read_duties,
    staleness,
    with_state,
)
from keeper.trader.standby.quote import CONTRACT, StandbyQuote, read_balance, read_loan

BELOW, TARGET, FEE_PERCENT, DURATION = "1.12", "1.25", "0.3", "90d"
"""The defaults. The trigger is the guard's for funds that arrive within a minute."""
_FINALITY_POLL_S = 4.0
"""The first pause while a command waits for finality, which takes minutes on a real chain."""
_CLAIMABLE_TOPIC = keccak(b"Claimable(address,uint256)")
_TRANSFER_TOPIC = keccak(b"Transfer(address,address,uint256)")


@dataclass(frozen=True, slots=True)
class Release:
    """The end of an order: the last transaction, and the tokens or shares that were returned.

    `returned` is None while the keepers have not released the lock, and `token` is None for shares.
    """

    order: str
    transaction: str
    returned: int | None
    token: Token | None


class Standby:
    """An owner's standby orders, as `Client.standby`.

    Args:
        connection: the owner's connection.
        api: URLs of keepers, which report the duties.
        state_dir: where the search for locks keeps its result.
    """

    def __init__(self, connection: Connection, api: Sequence[str], state_dir: Path) -> None:
        self._connection, self._api, self._state_dir = connection, api, state_dir
        self._sent: dict[str, MinedTransaction] = {}
        """The transactions of `lock`, by order."""

    def quote(
        self,
        budget: Amount,
        token: str = USDC,
        *,
        venue: str,
        source: Chain | None = None,
        borrower: str = "",
        vault: str = "",
        below: Amount = BELOW,
        target: Amount = TARGET,
        fee_percent: Amount = FEE_PERCENT,
        premium: Amount | None = None,
        penalty: Amount | None = None,
        window: Duration | None = None,
        duration: Duration = DURATION,
    ) -> StandbyQuote:
        """Return the order that repays up to `budget` of a loan. Nothing is sent.

        docs/reference/client.md describes the arguments.
        """
        from keeper.trader.standby import forecast  # the client's other uses load no policy

        connection = self._connection
        chain, contract, market = standby_quote.parse_venue(connection, venue)
        connection.address(chain, CONTRACT)
        debt = connection.token(chain, token)
        name, unit = symbol_text(debt.asset), 10**debt.decimals
        funding = (
            standby_quote.funding_chain(connection, chain, name)
            if source is None
            else connection.chain(source)
        )
        asset = connection.token(funding, name)
        units = arguments.token_units(budget, debt, "BUDGET")
        price = standby_quote.price_uusd(connection, asset)
        budget_uusd = units * price // unit
        daily = units * standby_quote.PREMIUM_PPM // PPM
        daily += standby_quote.LEAST_PREMIUM * unit // price
        penalty_uusd = (
            max(
                budget_uusd * standby_quote.PENALTY_PPM // PPM,
                forecast.crash_penalty(connection, chain.id),
            )
            if penalty is None
            else arguments.units(arguments.usd(penalty), QUOTE_DECIMALS, "--penalty")
        )
        duties = read_duties(connection.spec.id, self._api, ())
        parameters = Parameters.decode(connection.spec.parameters)
        if isinstance(duties, Duties):  # governance may have changed the rate
            competition = replace(parameters.competition, bond_per_unit=duties.wei_per_uusd)
            parameters = replace(parameters, competition=competition)
        wei_per_uusd = parameters.competition.bond_per_unit
        now = connection.head(funding.id).timestamp
        terms = standby.StandbyTerms(
            connection.owner,
            funding.id,
            arguments.address(vault) if vault else asset.address,
            asset.address,
            chain.id,
            contract,
            arguments.address(borrower) if borrower else connection.owner,
            market,
            debt.address,
            below_ppm=arguments.units(below, 6, "--below"),
            target_ppm=arguments.units(target, 6, "--target"),
            budget=units,
            minimum=units,
            fee_ppm=arguments.units(fee_percent, 4, "--fee", allow_zero=True),
            premium=daily if premium is None else arguments.token_units(premium, debt, "--premium"),
            penalty=penalty_uusd * wei_per_uusd,
            window=standby_quote.default_window_s(chain)
            if window is None
            else arguments.seconds(window),
            until=standby_quote.end_of(now, arguments.seconds(duration)),
        )
        lock = duty_lock(terms, budget_uusd, connection.spec, parameters)
        cap = max_penalty(connection.spec, chain.id, parameters)
        shared = min(lock, cap)
        terms = replace(terms, penalty=shared)
        quote = standby_quote.quote_of(connection, terms, now, price, lock // wei_per_uusd)
        if premium is None and (needed := forecast.crash_premium(connection, quote)) > daily:
            terms = replace(terms, premium=needed)
            quote = standby_quote.quote_of(connection, terms, now, price, quote.penalty_uusd)
        miss = (
            f"a miss pays the owner between $0 and {dollars(owner_share(shared // wei_per_uusd))},"
            f" whatever a liquidation costs: all owners whose requests on the loan's chain are"
            f" missed together, as in a crash, share {dollars(owner_share(cap // wei_per_uusd))}"
        )
        quote = replace(quote, notes=(miss, *quote.notes))
        if penalty is not None and quote.penalty_uusd != penalty_uusd:
            note = f"the network's limits change the penalty to {dollars(quote.penalty_uusd)}"
            quote = replace(quote, notes=(*quote.notes, note))
        if isinstance(duties, Duties):
            value, lost = quote.uusd(quote.value), quote.penalty_uusd
            able = (value <= row.lock_uusd and lost <= row.penalty_uusd for row in duties.keepers)
            quote = replace(quote, bidders=sum(able))
        return replace(quote, problems=(*quote.problems, *self._problems(quote, duties, now)))

    def _duplicates(self, quote: StandbyQuote) -> list[str]:
        """Describe the owner's active orders for a quote's loan."""

        def loan_of(terms: standby.StandbyTerms) -> tuple[object, ...]:
            return terms.loan_chain, terms.venue, terms.market, terms.borrower, terms.debt_token

        salts = (salt.to_bytes(32, "big") for salt in range(int.from_bytes(quote.terms.salt)))
        equal = [replace(quote.terms, salt=salt) for salt in salts]  # their logs may be missing
        locks, errors = self._locks(only_open=True)
        if errors:
            raise UnreachableError("; ".join(errors))
        return [
            f"order {order.id[:10]} exists for this loan already"
            for order in self._read(list(dict.fromkeys([*locks, *equal])), "")
            if order.is_active and loan_of(order.terms) == loan_of(quote.terms)
        ]

    def _problems(self, quote: StandbyQuote, duties: Duties | str, now: int) -> list[str]:
        """Return a quote's conflicts with the keepers' state and the owner's other orders."""
        problems = self._duplicates(quote)
        if isinstance(duties, str):
            problems.append(f"the network's state is unknown: {duties}")
        elif now - duties.time > STALE_S:
            problems.append(f"the keepers have sealed nothing since {utc_time(duties.time)}")
        elif quote.uusd(quote.value) > duties.capacity_uusd:
            capacity = format_units(duties.capacity_uusd // PPM, 0)
            problems.append(f"the keepers' bonds cover further locks of only ${capacity}")
        elif quote.bidders == 0:
            largest = dollars(max((row.lock_uusd for row in duties.keepers), default=0))
            problems.append(
                "no single keeper's free bond covers this lock and its penalty; the largest covers"
                f" a lock of {largest}"
            )
        return problems

    def lock(self, quote: StandbyQuote, *, force: bool = False) -> str:
        """Approve exactly the quote's amount, lock it, and return the transaction's hash.

        Raises:
            RefusedError: without `force`, the quote has `problems` or the loan has an order by now.
        """

        def refuse(problems: Sequence[str]) -> None:
            if problems and not force:
                remedy = "nothing was sent; --force locks nevertheless"
                raise RefusedError("; ".join(problems), remedy=remedy)

        def calls() -> list[ContractCall]:
            effect = ExpectedEvent(contract, (standby.LOCKED_TOPIC, terms.id(connection.spec.id)))
            return [
                *connection.approval(chain.id, terms.token, contract, quote.amount),
                ContractCall(contract, standby.lock_data(terms, quote.amount), effect),
            ]

        refuse(quote.problems)
        connection, terms = self._connection, quote.terms
        chain = connection.chain(terms.funding_chain)
        contract = connection.address(chain, CONTRACT)
        if not connection.resumes(chain.id, calls()):
            connection.find_sent(chain.id, (), b"", 0)  # waits, since a lock may be pending
            refuse(self._duplicates(quote))
        find_locks(connection, chain, self._state_dir, terms)
        first_committee(connection, chain, self._state_dir, quote.id)
        value = (
            f"{format_units(quote.value, quote.asset.decimals)} {symbol_text(quote.asset.asset)}"
        )
        mined = connection.send(chain.id, calls(), f"lock {value} for a standby order")
        self._sent[quote.id] = mined
        return mined.transaction

    def show(self, order: str = "") -> list[LockedOrder]:
        """Return the owner's open orders, or the one whose id begins with `order`.

        If the list may lack the orders of an unreadable chain, each order has that as a warning.

        Raises:
            UnreachableError: a chain cannot be read, and the others have no such order.
        """
        locks, errors = self._locks(only_open=not order)
        if order:
            locks, errors = [self._match(order, locks, errors)], []
        elif errors and not locks:
            raise UnreachableError("; ".join(errors))
        orders = self._with_duties(locks)
        return [replace(one, warnings=(*one.warnings, *errors)) for one in orders]

    def _with_duties(self, locks: Sequence[standby.StandbyTerms]) -> list[LockedOrder]:
        orders = []
        for first in range(0, len(locks), MAX_ORDERS):
            batch = locks[first : first + MAX_ORDERS]
            ids = [self._id(terms) for terms in batch]
            orders += self._read(batch, read_duties(self._connection.spec.id, self._api, ids))
        return orders

    def wait_for_duty(self, order: str) -> LockedOrder:
        """Return an order once a keeper is on duty.

        Raises:
            StillPendingError: no keeper took the duty within the client's timeout.
            RefusedError: a reorg has undone the transaction of this client's `lock`.
        """
        connection, known = self._connection, list[standby.StandbyTerms]()
        unread = ""

        def poll() -> LockedOrder | None:
            nonlocal unread
            if not known:
                known.append(self._match(order, *self._locks(only_open=False)))
            (found,) = self._with_duties(known)
            if not any(found.balance.owner):
                connection.raise_if_reorganised(found.terms.funding_chain, self._sent.get(found.id))
            unread = found.detail if found.state == "unknown" else ""
            return None if found.state in ("no_duty", "unknown") else found

        return connection.wait(
            "the lock to be final and a keeper to be on duty",
            poll,
            "the funds are locked and NOBODY IS ON DUTY; check `keeper guard standby show` later,"
            " or cancel and offer a higher --premium",
            first_pause_s=_FINALITY_POLL_S,
            cause=lambda: unread,
            expected_s=slowest_decision_s(connection),
        )

    def cancel(self, order: str = "", *, wait: bool = True) -> Release:
        """End an order on the loan's chain, and wait until the keepers have returned the rest.

        Raises:
            RefusedError: the order is not locked, or a reorg has undone the cancellation.
        """
        connection, terms = self._connection, self._one(order, is_harmless=False)
        funding, balance = connection.chain(terms.funding_chain), self._balance(terms)
        if not any(balance.owner):
            raise RefusedError("the chain shows no lock of this order", remedy="nothing was sent")
        progress, sent = self._progress(terms), None
        if not progress.cancelled_at:  # a cached answer may lack an earlier cancellation
            progress = self._progress(terms, hex(connection.head(terms.loan_chain).number))
        first = funding.start_block if balance.closed else connection.head(funding.id).number
        if not progress.cancelled_at or progress.held:  # the call also pays out the held tokens
            contract = connection.address(connection.chain(terms.loan_chain), CONTRACT)
            effect = ExpectedEvent(
                contract,
                (standby.UPDATED_TOPIC, terms.id(connection.spec.id)),
                lambda data: any(data[6 * 32 : 7 * 32]),  # `StandbyProgress.cancelled_at`
            )
            call = ContractCall(contract, standby.cancel_data(terms), effect)
            sent = connection.send(terms.loan_chain, [call], "cancel the standby order")
        if not (wait or balance.closed):
            return self._release(terms, sent.transaction if sent else "", None)

        def poll() -> tuple[standby.LockBalance, Log] | None:
            if not (balance := self._balance(terms)).closed:
                if not self._progress(terms).cancelled_at:
                    connection.raise_if_reorganised(terms.loan_chain, sent)
                return None
            contract = connection.address(funding, CONTRACT)
            topics = (standby.UNLOCKED_TOPIC, terms.id(connection.spec.id))
            for start in dict.fromkeys((first, funding.start_block)):  # an endpoint may have lagged
                for log in connection.watch(funding.id, contract, topics, start)():
                    return balance, log
            return None

        balance, log = connection.wait(
            "the cancellation to be final and the keepers to return the rest",
            poll,
            f"the order is cancelled; `keeper guard standby escape` needs no keepers from"
            f" {utc_time(terms.escape_at)}",
            first_pause_s=_FINALITY_POLL_S,
            expected_s=slowest_decision_s(connection),
        )
        transaction = hex_of(log.transaction)
        if balance.is_rest_unpaid:
            transaction = self._pay_rest(terms).transaction
        return self._release(terms, transaction, unsigned(log.data, 0))

    def escape(self, order: str = "") -> Release:
        """Return a lock without the keepers, from 7 days after the order's end.

        Raises:
            RefusedError: it is too early, or the lock is closed.
        """
        connection, terms = self._connection, self._one(order, is_harmless=True)
        chain, order_id = connection.chain(terms.funding_chain), terms.id(connection.spec.id)
        balance, contract = self._balance(terms), connection.address(chain, CONTRACT)
        if not balance.closed and connection.head(chain.id).timestamp < terms.escape_at:
            raise RefusedError(
                f"the lock is returned without the keepers from {utc_time(terms.escape_at)}",
                remedy="running keepers return it after `keeper guard standby cancel`",
            )

        def paid_by(mined: MinedTransaction) -> int:
            """Read the receipt, because the endpoint's state may be older than it."""
            topics = _payout(contract, terms).topics
            logs = (log for log in mined.logs if (log.address, log.topics) == (terms.token, topics))
            return sum(unsigned(log.data, 0) for log in logs)

        if not balance.is_rest_unpaid:
            effect = ExpectedEvent(contract, (standby.UNLOCKED_TOPIC, order_id))
            call = ContractCall(contract, standby.escape_data(order_id), effect)
            mined = connection.send(chain.id, [call], "take back the lock")
            if paid_by(mined) or not unsigned(mined.log(standby.UNLOCKED_TOPIC).data, 0):
                return self._release(terms, mined.transaction, paid_by(mined))
        mined = self._pay_rest(terms)
        return self._release(terms, mined.transaction, paid_by(mined))

    def _pay_rest(self, terms: standby.StandbyTerms) -> MinedTransaction:
        """Pay out a closed lock's shares, or what its token has refused."""
        connection = self._connection
        contract = connection.address(connection.chain(terms.funding_chain), CONTRACT)
        data = standby.pay_data(terms.id(connection.spec.id), terms.owner)
        call = ContractCall(contract, data, _payout(contract, terms))
        return connection.send(terms.funding_chain, [call], "pay out the rest")

    def compensation(self) -> int:
        """Return the wei of penalties that wait for the owner on the hub."""
        connection = self._connection
        hub = connection.chain(connection.spec.hub)
        bonds = connection.address(hub, "Bonds")
        return connection.read_word(hub.id, bonds, "claimable(address)", connection.owner)

    def claim(self) -> int:
        """Pay the `compensation` to the owner, and return it."""
        connection, wei = self._connection, self.compensation()
        if wei:
            hub = connection.chain(connection.spec.hub)
            data = calldata("claim(address)", connection.owner)
            bonds = connection.address(hub, "Bonds")
            topics = _CLAIMABLE_TOPIC, connection.owner.rjust(32, b"\0")
            call = ContractCall(
                bonds, data, ExpectedEvent(bonds, topics, lambda left: not any(left))
            )
            connection.send(hub.id, [call], "claim the owner's part of the penalties")
        return wei

    def _release(
        self, terms: standby.StandbyTerms, transaction: str, returned: int | None
    ) -> Release:
        token = find_token(self._connection.chain(terms.funding_chain), hex_of(terms.token))
        return Release(self._id(terms), transaction, returned, token)

    def _id(self, terms: standby.StandbyTerms) -> str:
        return hex_of(terms.id(self._connection.spec.id))

    def _chains(self) -> list[ChainSpec]:
        chains = [chain for chain in self._connection.chains if chain.contract(CONTRACT)]
        if not chains:
            raise ConfigError("this network's contracts have no standby orders")
        return chains

    def _balance(self, terms: standby.StandbyTerms) -> standby.LockBalance:
        connection = self._connection
        chain = connection.chain(terms.funding_chain)
        return read_balance(connection, chain, terms.id(connection.spec.id))

    def _progress(
        self, terms: standby.StandbyTerms, block: str = "latest"
    ) -> standby.StandbyProgress:
        connection = self._connection
        contract = connection.address(connection.chain(terms.loan_chain), CONTRACT)
        data = standby.progress_data(terms.id(connection.spec.id))
        return connection.read_struct(
            terms.loan_chain, contract, data, standby.StandbyProgress.decode, block
        )

    def _is_open(self, terms: standby.StandbyTerms) -> bool:
        balance = self._balance(terms)
        if not balance.closed or balance.is_rest_unpaid:
            return any(balance.owner)
        try:
            return self._progress(terms).held > 0
        except FlowkeeperError:  # an old order's chain must not hide the open orders
            return False

    def _locks(self, *, only_open: bool) -> tuple[list[standby.StandbyTerms], list[str]]:
        """Return the owner's locks, and an error for each chain that is unreadable or stale."""
        locks, errors = [], []
        for chain in self._chains():
            try:
                found, stale = find_locks(self._connection, chain, self._state_dir)
                locks += [terms for terms in found if not only_open or self._is_open(terms)]
                if stale:
                    errors.append(f"any new locks on chain {chain.id} are unknown: {stale}")
            except FlowkeeperError as error:
                errors.append(f"any locks on chain {chain.id} are unknown: {error}")
        return locks, errors

    def _one(self, order: str, *, is_harmless: bool) -> standby.StandbyTerms:
        """Return the order to end. Unless ending any order is harmless, it must be unambiguous."""
        locks, errors = self._locks(only_open=not order)
        terms = self._match(order, locks, errors)
        if errors and not (order or is_harmless):
            raise ConfigError(
                "; ".join(errors),
                remedy=f"nothing was sent; to end order {self._id(terms)[:10]}, give it as ORDER",
            )
        for error in errors:
            self._connection.progress(error)
        return terms

    def _match(
        self, order: str, locks: Sequence[standby.StandbyTerms], errors: Sequence[str]
    ) -> standby.StandbyTerms:
        """Return the only lock whose id begins with a text."""
        prefix = "0x" + order.strip().lower().removeprefix("0x")
        matches = [terms for terms in locks if self._id(terms).startswith(prefix)]
        if errors and not matches:
            raise UnreachableError("; ".join(errors))
        if len(matches) != 1:
            ids = ", ".join(self._id(terms)[:10] for terms in matches or locks) or "none"
            what = "several orders match" if matches else "the owner has no such order"
            raise ConfigError(what, where="ORDER", remedy=f"the orders are: {ids}")
        return matches[0]

    def _read(
        self, locks: Sequence[standby.StandbyTerms], duties: Duties | str
    ) -> list[LockedOrder]:
        connection, orders = self._connection, []
        for terms in locks:
            asset = connection.token(connection.chain(terms.funding_chain), hex_of(terms.asset))
            order = LockedOrder(
                self._id(terms), "no_duty", "", terms, asset, self._balance(terms),
                standby.StandbyProgress(), None,
            )  # fmt: skip
            if not terms.fits(connection.spec):
                orders.append(replace(order, detail="NOBODY IS ON DUTY: keepers ignore its tokens"))
                continue
            # The wall clock keeps a chain that has stopped from showing an old duty as current.
            now = CLOCK.unix_s()
            try:
                head = connection.head(terms.loan_chain)
                now, stale = max(now, head.timestamp), staleness(terms.loan_chain, head)
                orders.append(with_state(self._with_loan(order, head.number), stale or duties, now))
            except FlowkeeperError as error:
                cause = f"the loan's chain cannot be read: {error}"
                orders.append(with_state(replace(order, progress=None), cause, now))
        return [self._with_evidence(one, duties) if one.is_active else one for one in orders]

    def _with_evidence(self, order: LockedOrder, duties: Duties | str) -> LockedOrder:
        """Add the committee and the keeper's cover. Whatever is unknown becomes a warning."""
        connection, terms, warnings = self._connection, order.terms, list(order.warnings)
        if not isinstance(duties, Duties) or not any(order.balance.owner):
            return order
        if order.state == "on_duty":
            payee = order.duties[0].payee
            cover: KeeperCover | str = "no keeper that answered names its account"
            try:
                if payee:
                    cover = read_cover(connection, terms, payee, duties.liabilities)
            except FlowkeeperError as error:
                cover = str(error)
            if isinstance(cover, str):
                warnings.append(f"{UNVERIFIED}: {cover}")
            else:
                order = replace(order, cover=cover)
                warnings += cover.shortfalls(order.asset, terms.loan_chain)
        try:
            funding = connection.chain(terms.funding_chain)
            committee = read_committee(connection, funding, self._state_dir, order.id)
            order = replace(order, committee=committee)
            warnings += filter(None, [committee.warning])
        except FlowkeeperError as error:
            warnings.append(f"changes of the committee are unknown: {error}")
        return replace(order, warnings=tuple(warnings))

    def _with_loan(self, order: LockedOrder, block: int) -> LockedOrder:
        order = replace(order, progress=self._progress(order.terms, hex(block)))
        try:
            return replace(order, loan=read_loan(self._connection, order.terms))
        except ConfigError as error:
            return replace(order, warnings=(error.what,))


def _payout(contract: bytes, terms: standby.StandbyTerms) -> ExpectedEvent:
    """Return the transfer of a lock's token to its owner."""
    parties = (address.rjust(32, b"\0") for address in (contract, terms.owner))
    return ExpectedEvent(terms.token, (_TRANSFER_TOPIC, *parties))
