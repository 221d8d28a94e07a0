"""Report a keeper's standby duties: their conditions, /status, the dashboard and metrics.

A keeper on duty is ready only if a recent reading shows that it could fill every duty in a crash.
"""

from collections.abc import Iterator, Mapping
from typing import Any

import structlog

from keeper.common.amounts import truncated_dollars
from keeper.common.condition import Condition, Remedy, bad, check, ok
from keeper.common.formatting import chain_name, count, duration, gas, sentence, short, title
from keeper.common.json_object import Json
from keeper.common.metrics import Metrics
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PPM, ChainId, symbol_text
from keeper.contracts.standby import FILL_GAS
from keeper.network.objects import DutiesSection, OwnDutyRow, StandbyInventoryRow, StandbyStatus
from keeper.network.runners.standby.capacity import max_fills
from keeper.network.runners.standby.loan_chain import LoanChain
from keeper.network.runners.standby.orders import KnownOrder
from keeper.network.runners.standby.service import StandbyService
from keeper.node.dashboard.event_log import DashboardEvent, EventLog
from keeper.node.monitoring.alerts import Urgency
from keeper.snapshot.competition.duty_state import DutyAward, DutyOutcome, DutyResult
from keeper.transactions.request import Mode, TaskOutcome
from keeper.venues.loans.gas_reserve import GasNeed, gas_remedy
from policies.api import Kind
from policies.records.income import IncomeEntry, IncomeKind

log = structlog.get_logger(__name__)

FRESH_S = 12.0
"""The age at which a reading is no longer evidence: two polls have been missed."""
LATE_S = 10.0
"""A duty's order that is due for this long is reported. Its window may be only 30 s."""
MAX_ROWS = 50
"""Duties that /status and the dashboard list, the weakest loans first."""
_CHECK_BALANCES = Remedy("Check the account's balances:", "keeper wallet balances")


def _is_fresh(chain: LoanChain) -> bool:
    return chain.polls.age_s <= FRESH_S


def _gas_text(need: GasNeed, fills: int) -> str:
    return (
        f"its account has {gas(need.balance, need.chain)} for gas on {chain_name(need.chain)}, and"
        f" needs {gas(need.crash_wei, need.chain)} for {count(fills, 'fill')} in a crash"
    )


class StandbyReport:
    """The reports of a `StandbyService`. It is a source of the dashboard."""

    def __init__(self, service: StandbyService, event_log: EventLog, metrics: Metrics) -> None:
        self._service, self._event_log = service, event_log
        service.on_sent, service.on_result = self._on_sent, self._on_result
        self._duties = metrics.gauge(
            "keeper_standby_duties", "Standby orders for which this keeper is on duty.", ("chain",)
        )
        self._required = metrics.gauge(
            "keeper_standby_required_dollars",
            "Inventory that this keeper's duties take in a crash.",
            ("chain", "asset"),
        )
        self._available = metrics.gauge(
            "keeper_standby_available_dollars",
            "Inventory with which this keeper can fill standby orders.",
            ("chain", "asset"),
        )
        self._sent = metrics.counter(
            "keeper_standby_transactions_total",
            "Fills and requests that this keeper attempted, by their outcome.",
            ("kind", "status"),
        )
        self._premiums = metrics.counter(
            "keeper_standby_premiums_dollars_total", "Premiums of the duties that it has served."
        )
        self._penalties = metrics.counter(
            "keeper_standby_penalties_dollars_total", "Penalties of the duties that it has missed."
        )
        self._fills = self._requests = 0

    def conditions(self) -> Iterator[Condition]:
        """Report why a duty could not be filled, and why other orders cannot be served."""
        yield from self._duty_conditions()
        yield from (bad("standby", "", text) for text in self._notes())

    def _duty_conditions(self) -> Iterator[Condition]:
        for at, chain in self._service.chains.items():
            orders = [order for order, _ in self._service.duties(at)]
            yield check("duty_late", str(at), self._late(chain))
            if unknown := self._service.unknown_duties(at):
                text = f"it cannot fill {count(len(unknown), 'duty', 'duties')} on {chain_name(at)}"
                yield bad("duty", str(at), f"{text} until it has read the chain of the lock")
            elif orders and (found := next(self._obstacles(chain, orders), None)):
                text = f"it has {count(len(orders), 'duty', 'duties')} on {chain_name(at)}, but"
                yield bad("duty", str(at), f"{text} {found[0]}", *found[1:])
            else:
                yield ok("duty", str(at))

    def _obstacles(
        self, chain: LoanChain, orders: list[KnownOrder]
    ) -> Iterator[tuple[str] | tuple[str, Remedy]]:
        """Yield each reason why a fill could fail, with its remedy if there is a specific one."""
        service, inventory, at = self._service, chain.inventory, chain.chain.id
        if service.executor.mode is not Mode.LIVE:
            yield ('it sends nothing unless keeper.toml has mode = "live"',)
        if error := service.executor.signer_errors().get(service.account):
            yield (f"its account cannot sign: {error}",)
        if not _is_fresh(chain):
            cause = chain.polls.failure or "no reading is recent"
            yield (f"it cannot see their requests: {cause}",)
        for order in orders:
            if order.loan is not None and order.loan not in chain.loans.positions:
                error = chain.loans.errors.get(order.loan) or chain.load_errors.get(order.loan[0])
                if error:
                    yield (f"the loan of order {short(order.id)} cannot be read: {error}",)
        spendable = inventory.spendable()
        for address, amount in service.required(at).items():
            token = inventory.tokens[address]
            if obstacle := inventory.obstacle(address):
                yield obstacle, _CHECK_BALANCES
            elif spendable[address] < amount:
                has, needs = (
                    truncated_dollars(service.known.uusd(token, units))
                    for units in (spendable[address], amount)
                )
                name = symbol_text(token.asset)
                remedy = Remedy(
                    f"Send {name} on {chain_name(at)} to:", f"0x{service.account.hex()}"
                )
                yield f"they can take {needs} of {name}, and it has {has}", remedy
        if (need := inventory.gas(len(orders))).is_short:
            yield _gas_text(need, len(orders)), gas_remedy(need, f"0x{service.account.hex()}")
        cap = PPM * min(map(chain.fee_cap_usd, orders))
        if inventory.balances.gas_cost(at, FILL_GAS) > cap:
            yield (f"a fill's gas limit now costs more than its cap of {truncated_dollars(cap)}",)
        for order in orders:
            name = f"the loan of order {short(order.id)}"
            if order.loan is None:
                remedy = Remedy(
                    "Add the market to keeper.toml: docs/how-to/serve-standby-orders.md"
                )
                yield f"{name} is at 0x{order.terms.venue.hex()}, which it does not watch", remedy
            elif order.loan not in chain.loans.positions and not chain.is_sending(order.id):
                yield (f"{name} has not been read yet",)
        if refusal := inventory.endpoint_refusal():
            yield (refusal,)
        window_s = min(order.terms.window for order in orders)
        if (fills := max_fills(at, window_s, chain.latency_s)) < len(orders):
            text = f"its endpoints take {chain.latency_s:.1f} s to answer"
            remedy = Remedy("Use faster endpoints: docs/how-to/configure-rpc.md")
            yield f"{text}, which allows {count(fills, 'fill')} within {window_s} s", remedy

    def _late(self, chain: LoanChain) -> str:
        """Describe the duty whose order has been due longest, if that is too long."""
        now, obstacle_of = CLOCK.now(), self._service.executor.obstacle
        late = [
            (attempts.since, key)
            for key, attempts in chain.attempts.items()
            if chain.due[key].is_mine and now - attempts.since >= LATE_S
        ]
        if not late:
            return ""
        since, key = min(late)
        attempts, due = chain.attempts[key], chain.due[key]
        obstacle = obstacle_of(attempts.key)
        cause = (obstacle and obstacle.detail) or attempts.failure or chain.polls.failure
        cause = cause or ("its fill is not mined" if chain.is_sending(key) else "funds are short")
        state = "been below its trigger" if due.deadline is None else "needed a fill"
        others = f", and {len(late) - 1} more are late" if late[1:] else ""
        return f"order {short(key)} has {state} for {now - since:.0f} s{others}: {cause}"

    def _notes(self) -> Iterator[str]:
        service = self._service
        if service.has_policy and not service.chains:
            yield "the protection policy gets no duties, because the network has no standby orders"
        elif service.has_policy and not service.known.markets:
            yield "the protection policy gets no duties, because no lending market is configured"
        if service.beyond_bond:
            orders = count(len(service.beyond_bond), "order")
            yield f"it does not bid for {orders}, because its bond is too small"
        if refused := service.payouts.refused:
            order, cause = next(iter(refused.items()))
            payouts = count(len(refused), "claimed payout is", "claimed payouts are")
            yield f"{payouts} still in Standby, such as that of order {short(order)}: {cause}"
        for at, chain in service.chains.items():
            held = len(service.duties(at))
            need = chain.inventory.gas(held + 1)
            could_bid = len(chain.orders) > held and service.is_live and not chain.funds.error
            error = chain.polls.failure or next(iter(chain.load_errors.values()), "")
            if chain.orders and error and not held:
                yield f"the standby orders on {chain_name(at)} cannot be read: {error}"
            elif service.offers_duty_on(at) and (refusal := chain.inventory.endpoint_refusal()):
                yield f"it bids for no duty on {chain_name(at)}, because {refusal}"
            elif could_bid and need.is_short:
                yield f"it bids for no new duty, because {_gas_text(need, held + 1)}"
            elif unplaced := service.unplaced[at]:
                yield (
                    f"it does not bid for {count(unplaced, 'order')} on {chain_name(at)}, because"
                    f" it cannot fill more duties in time at a latency of {chain.latency_s:.1f} s"
                )
        if service.declined:
            order, cause = next(reversed(service.declined.items()))
            orders = count(len(service.declined), "order")
            yield f"it does not bid for {orders}; for the latest, {short(order)}, {cause}"

    # history

    def _on_sent(self, order: KnownOrder, amount: int | None, outcome: TaskOutcome) -> None:
        kind = "request" if amount is None else "fill"
        self._sent.labels(kind, outcome.status.value).inc()
        facts = {"order": order.id.hex(), "status": outcome.status.value, "detail": outcome.detail}
        log.info("standby_transaction", kind=kind, **facts)
        if not outcome.succeeded:
            return
        fee, borrower = None, short(order.terms.borrower)
        text = f"Your keeper requested a rescue of {borrower}"
        why = "The keeper on duty now has to fill the request within its window."
        if amount is None:
            self._requests += 1
        else:
            self._fills += 1
            value, fee = (
                self._service.known.uusd(order.token, units)
                for units in (amount, order.terms.fee(amount))
            )
            self._book(IncomeKind.STANDBY_FEES, outcome.transaction, fee)
            text = f"Your keeper filled {truncated_dollars(value)} for the loan of {borrower}"
            why = "The owner's lock repays it with the fee once the fill is final."
        details = (
            ("Order", f"0x{order.id.hex()}"),
            ("Chain", title(chain_name(order.terms.loan_chain))),
            ("Transaction", f"0x{outcome.transaction.hex()}"),
        )
        key = f"standby {outcome.transaction.hex()}"
        self._add(DashboardEvent(key, Urgency.INFO, text, why, fee, facts=details))

    def _on_result(self, result: DutyResult) -> None:
        """Record a duty that has ended. A penalty's cost is recorded with the other penalties."""
        key, name = f"duty {result.order.hex()} {result.start}", short(result.order)
        if result.outcome is DutyOutcome.MISSED:
            why = "A request was not filled within its window."
            text = f"Your keeper missed its duty for order {name}"
            if self._add(DashboardEvent(key, Urgency.SOON, text, why)):
                self._penalties.inc(result.penalty / 1e6)
        elif result.premium and (order := self._service.known.book.get(result.order)):
            premium = self._service.known.uusd(order.asset, result.premium)
            if self._book(IncomeKind.PREMIUMS, key.encode(), premium):
                self._premiums.inc(premium / 1e6)

    def _book(self, kind: IncomeKind, key: bytes, uusd: int) -> bool:
        """Book an income at the price of its first report, and return whether it is new."""
        income = self._event_log.income
        return not income.find(kind, key) and income.book(
            IncomeEntry(kind, key, uusd, Kind.PROTECTION)
        )

    def _add(self, event: DashboardEvent) -> bool:
        return self._event_log.add(event, CLOCK.unix_ms())

    # /status

    def status(self) -> Json[StandbyStatus]:
        """Return the key `standby` of /status."""
        service = self._service
        duties = [
            (chain, order, duty)
            for at, chain in service.chains.items()
            for order, duty in service.duties(at)
        ]
        duties.sort(key=lambda row: (row[1].id not in row[0].due, row[0].health_ppm(row[1])))
        return StandbyStatus(
            account=f"0x{service.account.hex()}",
            watched=sum(len(chain.orders) for chain in service.chains.values()),
            on_duty=len(duties) + sum(len(service.unknown_duties(at)) for at in service.chains),
            duties=[self._duty_row(*row) for row in duties[:MAX_ROWS]],
            inventory=[row for at in service.chains for row in self._inventory_rows(at)],
            problems=[one.cause for one in self._duty_conditions() if one.cause],
            fills=self._fills,
            requests=self._requests,
            fees_uusd=self._event_log.income.net(IncomeKind.STANDBY_FEES),
            premiums_uusd=self._event_log.income.net(IncomeKind.PREMIUMS),
        ).json()

    def _duty_row(self, chain: LoanChain, order: KnownOrder, duty: DutyAward) -> Json[OwnDutyRow]:
        due, uusd = chain.due.get(order.id), self._service.known.uusd
        health = chain.health_ppm(order) if _is_fresh(chain) else 0
        state, label = Urgency.FINE, "above its trigger"
        if due is not None:
            state = Urgency.SOON
            label = "below its trigger" if due.deadline is None else "requested"
        elif not health:
            state, label = Urgency.UNKNOWN, "not read"
        elif health < order.terms.below_ppm:
            state, label = Urgency.SOON, "cannot be rescued"
        return OwnDutyRow(
            id=f"0x{order.id.hex()}",
            name=f"{short(order.terms.borrower)} on {chain_name(duty.chain)}",
            chain=duty.chain,
            state=state,
            label=label,
            health_ppm=health or None,
            below_ppm=order.terms.below_ppm,
            end=duty.end,
            remaining=duration(max(duty.end - chain.funds.timestamp, 0)) if health else None,
            budget_uusd=uusd(order.token, chain.unspent(order)),
            premium_uusd=uusd(order.token, duty.premium),
            penalty_uusd=duty.penalty,
        ).json()

    def _inventory_rows(self, at: ChainId) -> Iterator[Json[StandbyInventoryRow]]:
        service, inventory = self._service, self._service.chains[at].inventory
        required, spendable = service.required(at), inventory.spendable()
        for address, token in inventory.tokens.items():
            if required[address] or service.offers_duty_on(at):
                yield StandbyInventoryRow(
                    id=f"{at} {symbol_text(token.asset)}",
                    name=f"{symbol_text(token.asset)} on {chain_name(at)}",
                    chain=at,
                    asset=symbol_text(token.asset),
                    required_uusd=service.known.uusd(token, required[address]),
                    available_uusd=service.known.uusd(token, spendable[address]),
                ).json()

    # dashboard source

    def poll(self, now: float) -> None:
        """Update the gauges."""
        self._required.clear()
        self._available.clear()
        for at in self._service.chains:
            duties = len(self._service.duties(at)) + len(self._service.unknown_duties(at))
            self._duties.labels(at).set(duties)
            for row in self._inventory_rows(at):
                self._required.labels(at, row["asset"]).set(row["required_uusd"] / 1e6)
                self._available.labels(at, row["asset"]).set(row["available_uusd"] / 1e6)

    def sections(self, now: float) -> Mapping[str, Mapping[str, Any]]:
        """Return the section `standby`, if this keeper has a duty or a protection policy."""
        status = self.status()
        if not status["inventory"] and not status["on_duty"]:
            return {}
        fees, premiums = (truncated_dollars(status[key]) for key in ("fees_uusd", "premiums_uusd"))
        clauses = (
            f"your keeper is on duty for {count(status['on_duty'], 'order')}, and watches"
            f" {status['watched']:,}",
            f"it has earned {premiums} in premiums and {fees} in fees",
        )
        section = DutiesSection(
            caption=" ".join(map(sentence, clauses)),
            address=status["account"],
            duties=status["duties"],
            inventory=status["inventory"],
        )
        return {"standby": section.json()}
