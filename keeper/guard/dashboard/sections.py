"""Show the guard on the dashboard: its positions, funds, bridges, and the events of rescues.

`Urgency.SOON` is a warning and `ACT` is critical. In JSON keys, `uusd` means millionths of a
dollar, `say` and `says` are sentences, and `standing` is the label of a row's `state`.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from keeper.common.amounts import approx_dollars, truncated_dollars
from keeper.common.condition import Condition, Remedy, Reporter, bad, check, graded, ok, unknown
from keeper.common.formatting import (
    CHAINS,
    MAX_HEALTH,
    chain_name,
    count,
    gas,
    health,
    percent,
    sentence,
    short,
    title,
    utc_time,
)
from keeper.common.json_object import Json
from keeper.common.reasons import in_words
from keeper.common.timing.clock import CLOCK, Clock
from keeper.common.units import PPM, USD, ChainId
from keeper.guard.dashboard.alerts import AccountConditions
from keeper.guard.dashboard.portfolio import carry_conditions, portfolio_section
from keeper.guard.history import phase_of
from keeper.guard.margin.directory import lending_of
from keeper.guard.margin.venue import UNREPORTED
from keeper.guard.planner import PlannedAccount
from keeper.guard.port import Phase, Reserve
from keeper.guard.protection import ProtectionState, coverage_text, rise_of, rising_token
from keeper.guard.rescue import Rescue, RescueMethod, RescueState
from keeper.guard.service import Guard
from keeper.guard.status import FALLS_PPM, AccountStatus
from keeper.node.dashboard.event_log import DashboardEvent, EventLog
from keeper.node.dashboard.objects import (
    GuardFundsSection,
    GuardGasRow,
    LegRow,
    PositionRow,
    PriceFallRow,
    RescueTotalRow,
    ReserveRow,
    StateRow,
)
from keeper.node.dashboard.overview import SPARKLINE_POINTS
from keeper.node.monitoring.alerts import Urgency
from keeper.node.monitoring.gas_balance import GAS_GRADES
from keeper.venues.loans.gas_reserve import GasNeed, gas_remedy
from keeper.venues.loans.position import Position
from keeper.venues.loans.repay_helper import NOT_NEEDED
from policies.records.income import IncomeEntry, IncomeKind

URGENCY = {
    ProtectionState.PROTECTED: Urgency.FINE,
    ProtectionState.DEGRADED: Urgency.SOON,
    ProtectionState.RESCUING: Urgency.SOON,
    ProtectionState.OVERDUE: Urgency.ACT,
    ProtectionState.UNPROTECTED: Urgency.ACT,
    ProtectionState.UNKNOWN: Urgency.UNKNOWN,
}
TOTAL_LABELS: dict[str, str] = {
    RescueMethod.REPAY: "Repaid with the keeper's funds",
    RescueMethod.TRANSFER: "Transferred over bridges",
    RescueMethod.UNWIND: "Repaid by selling collateral",
    "order": "Repaid under protection orders",
    "collateral": "Collateral added to loans",
    "margin": "Margin added at exchanges",
    "close": "Positions closed at exchanges",
    "withdraw": "Profit withdrawn",
}
MAX_SHOWN_RESCUES = 1_000
_UNCERTAIN = "may have been"
LIQUIDATION_KEY = "liquidation "
"""The prefix of the keys of liquidations in the event log."""
LIQUIDATION_SHOWN_S, MAX_LIQUIDATIONS = 86_400, 20
"""How long a liquidation stays in the headline, and how many of them can."""
NOTIFY_WITHIN_S = 3_600
"""A rescue that is first seen later than this gets an event and no message."""

Announce = Callable[[str, str, Urgency], None]
"""Takes the title, the body and the urgency of a message."""


class GuardDashboard:
    """The guard's accounts, conditions and events.

    Args:
        guard: the running guard.
        events: the stored history. Its keys make sure that each event is announced once.
        announce: sends a message to the owner.
        clock: times the conditions and the events.
    """

    title = "My positions"

    def __init__(
        self,
        guard: Guard,
        events: EventLog,
        announce: Announce = lambda title, body, urgency: None,
        clock: Clock = CLOCK,
    ) -> None:
        self._guard, self._events, self._announce, self._clock = guard, events, announce, clock
        self._accounts = AccountConditions()
        self.intents: Reporter | None = None
        self.published: Reporter | None = None
        self._samples: dict[bytes, deque[tuple[float, int]]] = defaultdict(
            lambda: deque(maxlen=SPARKLINE_POINTS)
        )
        self._phases: dict[bytes, Phase] = {}
        self._liquidations = events.with_prefix(LIQUIDATION_KEY, MAX_LIQUIDATIONS)
        guard.use_history(self._liquidation_of)
        self._since_ms = events.since_ms()
        """In the first poll, rescues before this time are skipped: their events were logged and
        pruned.
        """

    def poll(self, now: float) -> None:
        """Sample the health factors, and log the rescues and liquidations that are new."""
        guard, owners = self._guard, {}
        for status in guard.statuses():
            owners[status.account.key] = status.account.owner
            if status.planned is not None:
                point = now, _clamped_health(status.planned.state.health_ppm)
                self._samples[status.account.key].append(point)
        for removed in self._samples.keys() - owners.keys():
            del self._samples[removed]
        phases = {}
        for rescue in guard.journal.rescues.values():
            phase = phases[rescue.id] = phase_of(rescue, guard.progress)
            if self._result(rescue) == UNREPORTED:  # its outcome is logged once it is known
                phase = phases[rescue.id] = Phase.IN_TRANSIT
            current = (rescue.ended_s or rescue.began_s) * 1000 >= self._since_ms
            if phase is not self._phases.get(rescue.id) and current:
                self._log_rescue(rescue, phase, owners.get(rescue.account))
        self._phases, self._since_ms = phases, 0
        while guard.liquidations:
            liquidation = guard.liquidations[0]
            certainty = "was" if liquidation.certain else _UNCERTAIN
            text = f"{_name(owners.get(liquidation.account))} {certainty} liquidated"
            event = DashboardEvent(
                f"{LIQUIDATION_KEY}{liquidation.id} {liquidation.account.hex()}", Urgency.ACT, text,
                sentence(liquidation.detail), account="0x" + liquidation.account.hex(),
            )  # fmt: skip
            if self._events.add(event, self._clock.unix_ms()):
                self._announce(text, event.why, Urgency.ACT)
                self._liquidations = self._events.with_prefix(LIQUIDATION_KEY, MAX_LIQUIDATIONS)
            guard.liquidations.popleft()

    def _result(self, rescue: Rescue) -> str:
        progress = self._guard.progress.get(rescue.id)
        return progress.detail if progress and rescue.state is RescueState.OPEN else rescue.result

    def _log_rescue(self, rescue: Rescue, phase: Phase, owner: bytes | None) -> None:
        name, amount = _name(owner), truncated_dollars(rescue.amount)
        transfer = rescue.method is RescueMethod.TRANSFER
        result = self._result(rescue)
        step, urgency, notify = "ended", Urgency.FINE, False
        # APPLIED and REVERTED are the phases DONE and FAILED before finality. `outgoing` marks a
        # withdrawal of profit, `venue` is set at exchanges, and NOT_NEEDED is a revert reason.
        if rescue.state is RescueState.RECORDED:
            urgency, text = Urgency.SOON, f"{name} needed {amount}; the keeper may not send it"
        elif rescue.state is RescueState.SUPERSEDED:
            urgency, text = Urgency.INFO, f"A rescue of {name} with {amount} was no longer needed"
        elif result == UNREPORTED:
            step, urgency = "unreported", Urgency.SOON
            text = f"{name} at {rescue.venue}: an order to close {amount} is not confirmed"
            notify = self._clock.unix() - rescue.began_s < NOTIFY_WITHIN_S
        elif phase is Phase.FAILED and NOT_NEEDED in result:
            urgency, text = Urgency.INFO, f"A repayment of {amount} for {name} was no longer needed"
        elif phase is Phase.FAILED:
            undone = self._phases.get(rescue.id) is Phase.APPLIED  # by a reorg
            step, urgency = "undone" if undone else step, Urgency.ACT
            text = f"A rescue of {name} with {amount} failed"
        elif phase not in (Phase.APPLIED, Phase.DONE):
            if not transfer or rescue.outgoing or phase is Phase.REVERTED:
                return
            step, urgency, text = "began", Urgency.SOON, f"{amount} is on its way to {name}"
        elif rescue.outgoing:
            urgency, text = Urgency.INFO, f"{amount} of profit was withdrawn from {name}"
            notify = self._clock.unix() - (rescue.ended_s or rescue.began_s) < NOTIFY_WITHIN_S
        elif transfer and not rescue.repays_on_arrival:
            urgency, text = Urgency.INFO, f"{amount} arrived for {name}"
        else:
            method_text = {
                RescueMethod.TRANSFER: "over a bridge",
                RescueMethod.UNWIND: "by selling collateral",
            }
            done = "added as collateral" if rescue.adds_collateral else "repaid"
            applied = truncated_dollars(rescue.applied)
            text = f"{name} was rescued: {applied} {done} {method_text.get(rescue.method, '')}"
            text = text.rstrip()
            if rescue.venue:
                done = (
                    "of its position closed"
                    if rescue.method is RescueMethod.UNWIND
                    else "of margin added"
                )
                text = f"{name} at {rescue.venue}: {amount} {done}"
            notify = self._clock.unix() - rescue.began_s < NOTIFY_WITHIN_S
        facts = ("Amount", amount), ("Health factor before", health(rescue.health_ppm))
        explanation = f"{sentence(rescue.why)} {result if step != 'began' else ''}".strip()
        event = DashboardEvent(
            f"rescue {rescue.id.hex()} {step}", urgency, text, explanation,
            account="0x" + rescue.account.hex(), facts=facts,
        )  # fmt: skip
        at_s = rescue.began_s if step == "began" else rescue.ended_s or self._clock.unix()
        if self._events.add(event, int(at_s * 1000)) and notify:
            self._announce(text, f"{explanation}\n{self._summary(rescue.account)}", Urgency.SOON)
        if phase in (Phase.APPLIED, Phase.DONE) and rescue.fee and not rescue.order:
            fee = IncomeEntry(IncomeKind.GUARD_BRIDGE_FEES, rescue.id, -rescue.fee, "guard")
            self._events.income.book(fee)

    def _summary(self, key: bytes) -> str:
        status = self._guard.status_of(key)
        if status is None or status.planned is None:
            return ""
        now = health(status.planned.state.health_ppm)
        text = f"The health factor is now {now}. {sentence(_limit_text(status))}"
        if status.protection.state is ProtectionState.PROTECTED:
            return text
        return f"{text} It is {status.protection.state.value}: {status.protection.reason}."

    def conditions(self) -> Iterator[Condition]:
        """Report the guarded accounts, their liquidations, and the guard's own gas and journal."""
        guard, address = self._guard, self._guard.venues.funding_address
        statuses = guard.statuses()
        # The alerts of a loan that a liquidation has ended are withdrawn, and not resolved.
        left = [one for one in statuses if not (_is_repaid(one) and one.liquidation)]
        yield from self._accounts.step(self._clock.now(), left, address, live=guard.live)
        yield from carry_conditions(guard)
        yield from self.intents.conditions() if self.intents else ()
        yield from self.published.conditions() if self.published else ()
        if lending := lending_of(guard.venues):
            yield from lending.conditions()
        error = guard.journal.writes.failure
        yield check("unwritten", "guard.db", error and f"rescues are not stored: {error}")
        for need in self._gas_needs() if guard.sends else ():
            subject = f"{address[:6]}… on {chain_name(need.chain)}"
            found = ok("gas", subject)
            if need.is_short:  # each account's condition says whether this prevents its rescue
                kind = "gas" if need.is_short_now else "little_gas"
                found = bad(kind, subject, need.text, gas_remedy(need, address), tolerated=True)
            yield from graded(GAS_GRADES, found)
        if any(status.protection.state is ProtectionState.UNKNOWN for status in statuses):
            yield from graded(GAS_GRADES, unknown("gas"))
        since_ms = self._clock.unix_ms() - LIQUIDATION_SHOWN_S * 1000
        for event in self._liquidations:
            if event["at"] >= since_ms:
                cause = f"{event['text']}. {event['why']}".removesuffix(".")
                step = Remedy("Check the account, and what the guard did:", "keeper guard history")
                yield bad("liquidated", event["text"].split()[0], cause, step)

    def _liquidation_of(self, status: AccountStatus) -> str:
        """Return the clause that replaces "protected": for a day, and while no debt is left."""
        if status.protection.state is not ProtectionState.PROTECTED:
            return ""
        account = "0x" + status.account.key.hex()
        event = next((one for one in self._liquidations if one["account"] == account), None)
        since_ms = self._clock.unix_ms() - LIQUIDATION_SHOWN_S * 1000
        if event is None or not (event["at"] >= since_ms or _is_repaid(status)):
            return ""
        return f"{event['text']} on {utc_time(event['at'] // 1000)}; {status.protection.reason}"

    def _gas_needs(self) -> list[GasNeed]:
        """Return the largest need of any account, on each chain where the guard may send."""
        needs = {need for status in self._guard.statuses() for need in status.gas}
        ordered = sorted(needs, key=lambda need: (need.chain, need.crash_wei, -need.balance))
        return list({need.chain: need for need in ordered}.values())

    def native_price(self, chain: ChainId) -> int:
        """Return a native token's price in 10**-8 USD as a guarded market reports it, or 0."""
        venues = lending_of(self._guard.venues)
        prices = venues.balances.native_prices if venues else {}
        symbols = {other: CHAINS[other][1] for other in (chain, *prices) if other in CHAINS}
        same_token = (
            prices[other] for other in prices if symbols.get(other, "") == symbols.get(chain)
        )
        return prices.get(chain) or next(same_token, 0)

    def sections(self, now: float) -> Mapping[str, Mapping[str, Any]]:
        """Return the sections on the guard's funds and portfolio, if it has accounts."""
        guard = self._guard
        if not guard.owners:
            return {}
        reserves = guard.reserves()  # token balances, not Aave reserves
        own = sum(reserve.value for reserve in reserves.values() if not reserve.payer)
        total = truncated_dollars(own)
        funds_section = GuardFundsSection(
            caption=f"The guard holds {total} in the tokens that the guarded accounts owe.",
            address=guard.venues.funding_address,
            reserves=[
                ReserveRow(id=key, name=reserve.name, uusd=reserve.value).json()
                for key, reserve in sorted(reserves.items())
            ],
            gas=[
                GuardGasRow(
                    id=str(need.chain),
                    chain=title(chain_name(need.chain)),
                    balance=gas(need.balance, need.chain),
                    pays=_rescues_paid(need),
                ).json()
                for need in self._gas_needs()
            ],
            bridges=self._bridges(),
            rescues=self._totals(),
        ).json()
        return {"guard": funds_section, "portfolio": portfolio_section(guard)}

    def _bridges(self) -> list[Json[StateRow]]:
        routes = {
            source.id: source
            for status in self._guard.statuses()
            for source in (status.planned.sources if status.planned else ())
            if source.method is RescueMethod.TRANSFER
        }
        return [
            StateRow(
                id=source.id,
                name=source.name,
                state=Urgency.SOON if source.unusable else Urgency.FINE,
                label="unusable" if source.unusable else "usable",
                explanation=sentence(source.unusable or f"a rescue takes up to {source.seconds} s"),
            ).json()
            for source in routes.values()
        ]

    def _totals(self) -> list[Json[RescueTotalRow]]:
        rows: dict[str, RescueTotalRow] = {}
        for rescue in self._guard.journal.rescues.values():
            if phase_of(rescue, self._guard.progress) in (Phase.APPLIED, Phase.DONE):
                kind = total_kind(rescue)
                row = rows.setdefault(kind, RescueTotalRow(kind, TOTAL_LABELS[kind], 0, 0, 0))
                row.times += 1
                row.uusd += rescue.applied
                row.cost_uusd += rescue.cost
        return [row.json() for row in rows.values()]

    def status_sentence(self) -> str:
        """Return the sentence about the accounts for when there is no alert."""
        statuses = self._guard.statuses()
        protected = [status for status in statuses if status.label == ProtectionState.PROTECTED]
        if not protected:
            return ""
        subject = count(len(protected), "position is", "positions are")
        weakest = min(protected, key=lambda status: status.protection.sudden_fall_ppm)
        if weakest.planned is None or weakest.protection.sudden_fall_ppm >= PPM:
            return f"{subject} protected. "
        covered = coverage_text(weakest.planned.state, weakest.protection.covered_fall_ppm)
        which = "" if len(protected) == 1 else f"the weakest is {short(weakest.account.owner)}: "
        return f"{subject} protected. {sentence(which + covered)} "

    def summary(self) -> str:
        """Return the caption of the list of positions."""
        if not self._guard.owners:
            return "No position is guarded yet: keeper guard add ADDRESS"
        guarded = count(len(self._guard.accounts), "position")
        return f"The guard watches {guarded}. The lowest health factor is first."

    def find(self, text: str) -> Sequence[str]:
        """Return the ids of the accounts whose address or venue contains a text."""
        query = text.strip().lower().partition("…")[0]
        matches = [
            (status.planned.state.health_ppm if status.planned else -1, status.account.key)
            for status in self._guard.statuses()
            if query in f"0x{status.account.owner.hex()} {status.account.venue.lower()}"
            or query in status.venue_name.lower()
        ]
        return ["0x" + key.hex() for _, key in sorted(matches)]

    def _position_summary(self, status: AccountStatus) -> list[dict[str, str]]:
        """Return a position's debt, collateral and price, and the funds that can rescue it."""
        if status.planned is None:
            return []
        state, reserves = status.planned.state, self._guard.reserves()
        rows: dict[str, list[str]] = defaultdict(list)
        for leg in state.legs:
            name = title(leg.kind) if isinstance(state, Position) else "Positions"
            rows[name].append(f"{leg.amount} ({approx_dollars(abs(leg.value))})")
        if isinstance(state, Position) and (move := state.liquidating_move):
            rows["Price now"].append(move.price_text(move.token.price))
        funds = dict.fromkeys(
            reserves.get(source.reserve) or Reserve(source.name, source.capacity)
            for source in status.planned.sources
            if source.reserve in reserves or not source.unusable
        )
        rows["Funds"] = [
            f"{approx_dollars(reserve.value)}: {reserve.name}"
            for reserve in sorted(funds, key=lambda reserve: -reserve.value)
            if reserve.value >= USD
        ] or ["none"]
        for order in status.orders:
            rows["Orders"].append(f"{title(order.name)}: {order.condition}")
        return [{"name": name, "value": "\n".join(lines)} for name, lines in rows.items()]

    def row(self, account: str) -> Json[PositionRow] | None:
        """Return one position by its id."""
        try:
            status = self._guard.status_of(bytes.fromhex(account.removeprefix("0x")))
        except ValueError:
            return None
        if status is None:
            return None
        state, decision = status.planned.state if status.planned else None, status.decision
        last, samples = self._events.last_for(account), self._samples[status.account.key]
        minutes = max(1, round((samples[-1][0] - samples[0][0]) / 60)) if samples else 1
        price = state.liquidation_price if state else ""
        facts = [f"Liquidation price: {price}."] if price else []
        facts += [sentence(_limit_text(status))] if state else []
        urgency, label = URGENCY[status.protection.state], status.label
        if status.liquidation:
            urgency = Urgency.SOON
            label = f"possibly {label}" if _UNCERTAIN in status.liquidation else label
        elif urgency is Urgency.FINE and _is_repaid(status):
            urgency, label = Urgency.INFO, "no debt"
        reason = status.liquidation or in_words(status.protection.reason)
        return PositionRow(
            id=account,
            address="0x" + status.account.owner.hex(),
            name=short(status.account.owner),
            where=state.place if state else status.venue_name,
            facts=" ".join(facts),
            summary=self._position_summary(status),
            state=urgency,
            label=label,
            health_ppm=_clamped_health(state.health_ppm) if state else None,
            floor_ppm=_clamped_health(decision.trigger_ppm if decision else PPM),
            target_ppm=_clamped_health(decision.target_ppm if decision else PPM),
            line=[point for _, point in samples] or [0],
            span=f"last {minutes} min",
            falls=[_fall_scenario(status, fall) for fall in FALLS_PPM]
            if state and not _is_repaid(status)
            else [],
            last=last["text"] if last else None,
            last_at=last["at"] if last else None,
            next=" ".join(sentence(text) for text in (reason, state and state.advice) if text),
            legs=[
                LegRow(
                    id=index,
                    chain=leg.place,
                    venue=leg.kind,
                    amount=leg.amount,
                    uusd=leg.value,
                ).json()
                for index, leg in enumerate(state.legs if state else ())
            ],
            proven=False,
        ).json()


def total_kind(rescue: Rescue) -> str:
    """Return the key of `TOTAL_LABELS` under which a rescue is counted."""
    if rescue.outgoing:
        return "withdraw"
    if rescue.adds_collateral and rescue.method is RescueMethod.REPAY:
        return "collateral"
    if rescue.order and rescue.method is RescueMethod.REPAY:
        return "order"
    if not rescue.venue or rescue.method is RescueMethod.TRANSFER:
        return rescue.method
    return "close" if rescue.method is RescueMethod.UNWIND else "margin"


def _rescues_paid(need: GasNeed) -> str:
    """Return for how many rescues a balance pays at a crash's fee."""
    rescues = need.balance // need.crash_wei
    return f"{MAX_SHOWN_RESCUES:,}+" if rescues > MAX_SHOWN_RESCUES else f"{rescues:,}"


def _is_repaid(status: AccountStatus) -> bool:
    state = status.planned.state if status.planned else None
    return isinstance(state, Position) and state.is_repaid


def _name(owner: bytes | None) -> str:
    return "A removed account" if owner is None else short(owner)


def _clamped_health(health_ppm: int) -> int:
    return max(0, min(MAX_HEALTH, health_ppm))


def _limit_text(status: AccountStatus) -> str:
    assert status.planned is not None
    limit = status.planned.settings.daily_limit
    left = status.planned.budget.left
    return f"{truncated_dollars(left)} of the daily limit of {truncated_dollars(limit)} is left"


def can_sell_out(account: PlannedAccount) -> bool:
    """Return whether one sale can repay a loan, apart from 1 %, which covers any gradual fall."""
    loan = account.state
    return isinstance(loan, Position) and any(
        sale.capacity_at(loan.price_at(sale.asset, PPM)) >= loan.debt * 99 // 100
        for sale in account.sources
        if sale.method is RescueMethod.UNWIND and not sale.unusable and sale.below_ppm > PPM
    )


def _fall_scenario(status: AccountStatus, fall_ppm: int) -> Json[PriceFallRow]:
    """Return the effect of a gradual price fall on an account."""
    assert status.planned is not None
    assert status.decision is not None
    shocked_ppm = status.planned.state.shocked(fall_ppm).health_ppm
    can_act = status.protection.state is not ProtectionState.UNPROTECTED
    stops = (one.stop_ppm for one in status.planned.sources if one.capacity and not one.unusable)
    condition = ", if gradual" if shocked_ppm < PPM else ""
    if can_act and PPM - fall_ppm <= max(stops, default=0):
        state, text = Urgency.SOON, f"stop loss sells{condition}"
    elif shocked_ppm >= status.decision.trigger_ppm:
        state, text = Urgency.FINE, "fine"
    elif fall_ppm <= status.protection.covered_fall_ppm and can_act:
        state, text = Urgency.SOON, f"guard acts{condition}"
    elif status.protection.state is ProtectionState.PROTECTED and can_sell_out(status.planned):
        state, text = Urgency.SOON, f"guard sells{condition}"
    else:
        state, text = Urgency.ACT, "not covered"
    row = PriceFallRow(fall_ppm, _clamped_health(shocked_ppm), state, text)
    if rising := rising_token(status.planned.state):
        row.move = f"{rising} +{percent(rise_of(fall_ppm))}"
    return row.json()
