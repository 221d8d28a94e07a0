"""Plan and run the step "withdraw", which requests an amount in as many parts as the limits need.

The schedule in the step's terms is an estimate. Each part is sized from a new reading of the
limits, and a part that others' withdrawals have made unpayable is cancelled and sized again.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from keeper.common.amounts import DOLLAR_TOKENS
from keeper.common.errors import ConfigError, FlowkeeperError
from keeper.common.formatting import utc_time
from keeper.common.units import symbol_text
from keeper.contracts import topic
from keeper.flows.vault_limits import STOPPED, schedule_lines
from keeper.margin.withdrawal_limits import (
    HOUR_S,
    PaidPart,
    VaultLimits,
    largest_payment,
    next_part,
    schedule,
)
from keeper.settings.network import ChainSpec, Token
from keeper.settings.waits import wait_text
from keeper.trader.account.figure_text import offer_text
from keeper.trader.account.newest import parameters, prices, vaults
from keeper.trader.account.queued_releases import limits_of
from keeper.trader.account.statement import read_statement
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.receiver import check_payment
from keeper.trader.connection.session import Connection, ContractCall, hex_of
from keeper.trader.intents.intent import FINAL_STATES, IntentStep, IntentStore, TraderIntent
from keeper.trader.intents.steps import (
    ReceivedPart,
    ScheduledPart,
    Units,
    WithdrawalProgress,
    WithdrawalStep,
    WithdrawalTerms,
    planned_step,
    read_step,
)
from keeper.trader.vault import balances as vault
from keeper.trader.vault.cash_out import rest_text
from keeper.trader.vault.withdrawal_payment import WithdrawalEndedError, payment_time

EXIT_REMEDY = "`keeper trade account exit` pays any amount after the vault's exit delay"
_RESUME = "`keeper trade intent resume` continues the withdrawal"


@dataclass(frozen=True, slots=True)
class WithdrawalPlan:
    """A step, the lines of its schedule, and a warning if it takes longer than usual."""

    step: IntentStep
    notes: list[str]
    caution: str


def plan_withdrawal(
    connection: Connection,
    chain: ChainSpec,
    token: Token,
    amount: int,
    to: bytes,
    text: str,
    *,
    is_all: bool = False,
) -> WithdrawalPlan:
    """Plan a withdrawal from one vault. With `is_all`, it shrinks if keepers collect a loss.

    Raises:
        RefusedError: the limits do not let the amount out, even in parts.
    """
    address = vault.largest_balance(connection, chain, token)[1]
    limits = limits_of(connection, chain, address, token)
    largest = largest_payment(limits, limits.waits.decision_s)
    parts = schedule(_with_keepers_threshold(connection, token, limits), amount)
    if (possible := sum(part.amount for part in parts)) < amount:
        raise RefusedError(
            f"even in parts, the circuit breaker lets only {offer_text(possible, token.decimals)}"
            f" {symbol_text(token.asset)} leave this vault",
            where=f"chain {chain.id}",
            remedy=EXIT_REMEDY,
        )
    expected_s = parts[-1].paid_at - limits.now
    is_usual = len(parts) == 1 and expected_s == limits.waits.decision_s
    scheduled = [
        ScheduledPart(
            amount=Units(part.amount),
            request_in_s=part.request_at - limits.now,
            paid_in_s=part.paid_at - limits.now,
        )
        for part in parts
    ]
    terms = WithdrawalTerms(
        token=symbol_text(token.asset),
        amount=Units(amount),
        to=hex_of(to),
        schedule=None if is_usual else scheduled,
        all=is_all or None,
        needs_parts=(largest is not None and amount > largest) or None,
    )
    text += f", in {len(parts)} parts" if len(parts) > 1 else ""
    step = planned_step("withdraw", chain.id, text, terms)
    step.expected_s = expected_s
    cautions = [f"{STOPPED}, which the duration does not count"] if limits.is_stopped else []
    if not is_usual:
        cautions.append(
            f"the limits on this vault's outflow make it take {wait_text(expected_s)}, or longer if"
            " others withdraw too. Requests are sent only while this program runs, and the intent"
            " can be resumed"
        )
    notes = schedule_lines(parts, limits.now, token) if len(parts) > 1 else []
    return WithdrawalPlan(step, notes, "; ".join(cautions))


def unscheduled_step(
    chain: ChainSpec,
    token: Token,
    amount: int,
    to: bytes,
    paid: Sequence[PaidPart] = (),
    *,
    is_all: bool,
    is_single: bool,
) -> WithdrawalStep:
    """Return the step of a command that shows no plan. The parts `paid` count towards it."""
    terms = WithdrawalTerms(
        token=symbol_text(token.asset),
        amount=Units(amount),
        to=hex_of(to),
        all=is_all or None,
        needs_parts=not is_single or None,
        single=is_single or None,
    )
    record = planned_step(
        "withdraw", chain.id, f"withdraw {vault.amount_text(amount, token)}", terms
    )
    parts = [ReceivedPart(amount=Units(part.amount), paid_at=part.paid_at) for part in paid]
    return WithdrawalStep(record, terms, WithdrawalProgress(parts=parts or None))


def _with_keepers_threshold(
    connection: Connection, token: Token, limits: VaultLimits
) -> VaultLimits:
    """Lower the threshold to the keepers', which is in dollars at the token's present price."""
    if limits.outflow is None or symbol_text(token.asset) in DOLLAR_TOKENS:
        return limits
    if (price_e8 := prices(connection).get(token.asset, 0)) <= 0:
        return limits
    tokens = parameters(connection).breakers.outflow_begin * 10 ** (token.decimals + 2) // price_e8
    threshold = min(limits.outflow.threshold, tokens)
    return replace(limits, outflow=replace(limits.outflow, threshold=threshold))


def unfinished_warnings(plan: TraderIntent, store: IntentStore) -> Iterator[str]:
    """Yield a warning for each stored intent that still withdraws from one of a plan's balances."""

    def balances(intent: TraderIntent) -> set[tuple[int, int, str]]:
        return {
            (intent.index, step.record.chain, step.terms.token)
            for step in map(read_step, intent.steps)
            if isinstance(step, WithdrawalStep) and step.record.state in ("planned", "sent")
        }

    for name in store.ids():
        with suppress(ConfigError):  # `intent status` reports a damaged file
            other = store.load(name)
            if other.state not in FINAL_STATES and balances(other) & balances(plan):
                yield (
                    f"AN EARLIER WITHDRAWAL IS UNFINISHED ({other.goal}), and this plan comes on"
                    " top of what that one has paid. To continue it instead, run"
                    f" `keeper trade intent resume {other.id}`"
                )


def progress_text(connection: Connection, step: WithdrawalStep) -> str:
    """Say how far a withdrawal with a schedule or several parts is, or return an empty text."""
    progress = step.progress
    if not (step.terms.schedule or progress.parts):
        return ""
    token = connection.token(connection.chain(step.record.chain), step.terms.token)
    text = (
        f"{vault.amount_text(_paid(step), token)} of {vault.amount_text(step.terms.amount, token)}"
        " is paid"
    )
    if step.record.state == "failed":
        return text
    if progress.request and progress.request.state == "requested":
        return f"{text}, and {vault.amount_text(progress.request.amount, token)} is requested"
    if progress.next_at:
        return f"{text}, and the next request is due at {utc_time(progress.next_at)}"
    return text


def is_all_requested(step: WithdrawalStep) -> bool:
    """Return whether the open request is for all that a step has yet to get."""
    request = step.progress.request
    if request is None or request.state != "requested":
        return False
    return _paid(step) + request.amount == step.terms.amount


def whereabouts_text(connection: Connection, step: WithdrawalStep) -> str:
    """Say where the tokens of a step are, if nothing more is sent."""
    chain, request = connection.chain(step.record.chain), step.progress.request
    receiver = "your wallet" if step.terms.to == hex_of(connection.owner) else step.terms.to
    requested = request.amount if request and request.state == "requested" else 0
    places = {
        f"is in {receiver} on chain {chain.id}": _paid(step),
        f"stays requested, and keepers pay it to {receiver} on chain {chain.id}": requested,
        "stays in the account": step.terms.amount - _paid(step) - requested,
    }
    token = connection.token(chain, step.terms.token)
    return ", and ".join(
        f"{vault.amount_text(amount, token)} {place}" for place, amount in places.items() if amount
    )


def _paid(step: WithdrawalStep) -> int:
    return sum(part.amount for part in step.progress.parts or ())


class PartRequests:
    """Runs one step. `save` stores its progress, with a text for the intent's detail.

    A stored step can be older than a contract wallet at its receiver, so each request checks that
    address. `checks_receiver` is False for a caller that has just checked it on other endpoints.
    """

    def __init__(
        self,
        connection: Connection,
        step: WithdrawalStep,
        save: Callable[[str], None],
        *,
        check: bool,
        checks_receiver: bool = True,
    ) -> None:
        self._connection = connection
        self._step = step
        self._progress = step.progress
        self._save_detail = save
        self._check, self._checks_receiver = check, checks_receiver
        self._chain = connection.chain(step.record.chain)
        self._token = connection.token(self._chain, step.terms.token)
        self._to = bytes.fromhex(step.terms.to[2:])

    def run(self, *, wait: bool) -> None:
        """Run the step until it is done. Without `wait`, it may only do what is due.

        Raises:
            RefusedError: a part is refused. The earlier parts stay paid.
        """
        step, progress = self._step, self._progress
        wait = wait or not (step.terms.needs_parts or step.terms.single)
        self._find_interrupted_request()
        while True:
            request = progress.request
            if request and request.state == "requested":
                if not self._follow(request, wait=wait):
                    return
            elif (amount := self._due_amount(wait=wait)) is None:
                return
            elif amount:
                self._request(amount)
            else:
                break
        self._conclude()

    def observe(self) -> None:
        """Record the payment of the open request. Nothing is sent."""
        step, request = self._step, self._progress.request
        if not (request and request.state == "requested"):
            return
        with suppress(FlowkeeperError):  # running the step reports the cause
            address = bytes.fromhex(request.vault[2:])
            if vault.has_open_request(self._connection, self._chain, address, self._token):
                return
            try:
                paid_at = payment_time(self._connection, request, None, wait=False)
            except RefusedError as error:
                if is_all_requested(step) and not self._progress.is_ending:
                    step.record.state = "failed"
                    self._progress.outcome = str(error)
                return
            if paid_at:
                self._note_payment(request, paid_at)
            if _paid(step) == step.terms.amount:
                self._conclude()

    def _conclude(self) -> None:
        step, progress = self._step, self._progress
        paid = vault.amount_text(_paid(step), self._token)
        count = len(progress.parts or ())
        progress.next_at = None
        progress.outcome = f"the vault on chain {self._chain.id} paid {paid}"
        progress.outcome += f" in {count} parts" if count > 1 else ""
        if step.terms.all and (rest := rest_text(self._connection, self._chain)):
            progress.outcome += f"; {rest}"
        step.record.state = "done"

    def _save(self) -> None:
        self._save_detail(progress_text(self._connection, self._step) or self._step.record.text)

    def _find_interrupted_request(self) -> None:
        connection, progress, chain = self._connection, self._progress, self._chain
        if progress.from_block is None:
            return
        amount = int(progress.part or self._step.terms.amount)
        data = vault.withdrawal_data(connection, self._token, amount, self._to)
        calls = [ContractCall(address, data) for address in vaults(connection, chain)]
        event = topic("Vault", "WithdrawRequested")
        if receipt := connection.find_sent(chain.id, calls, event, progress.from_block):
            self._record(vault.withdrawal_of(chain, self._token, amount, self._to, receipt))

    def _request(self, amount: int) -> None:
        """Request a part. An outage must not end a schedule of hours, so one is waited out."""

        def attempt() -> bool:
            self._find_interrupted_request()
            if self._progress.request is None:
                self._send(amount)
            return True

        self._progress.request = None
        self._progress.from_block = None
        self._progress.next_at = None
        if self._step.terms.schedule or self._progress.parts:
            self._connection.wait("the endpoints", attempt, _RESUME)
        else:
            self._send(amount)

    def _send(self, amount: int) -> None:
        connection, progress = self._connection, self._progress
        if self._checks_receiver:
            check_payment(connection, self._to, self._chain.id)
        progress.from_block = connection.head(self._chain.id).number + 1
        progress.part = Units(amount)
        self._save()
        try:
            self._record(
                vault.request_withdrawal(
                    connection, self._chain, self._token, amount, self._to, check=self._check
                )
            )
        except vault.AboveLimitError:  # the limit of a part has just fallen, and is read again
            if self._step.terms.single:
                raise

    def _record(self, request: vault.Withdrawal) -> None:
        self._progress.request = request
        self._progress.part = None
        self._progress.is_ending = None
        self._progress.from_block = None
        self._step.record.state = "sent"
        self._save()

    def _follow(self, request: vault.Withdrawal, *, wait: bool) -> bool:
        """Record the end of a request, and return whether it has ended."""
        connection, progress = self._connection, self._progress
        # Others' withdrawals can fill a window, or make the keepers stop payments for its length.
        extra_s = HOUR_S if self._step.terms.schedule else 0
        try:
            paid_at = payment_time(
                connection, request, self._note_ending, wait=wait, extra_s=extra_s
            )
        except WithdrawalEndedError:
            if not progress.is_ending:
                raise
            progress.request = None
            return True
        except (vault.AboveLimitError, vault.BalanceTooLowError) as error:
            progress.request = None
            self._save()
            if isinstance(error, vault.AboveLimitError) and self._step.terms.single:
                raise
            if isinstance(error, vault.BalanceTooLowError) and not self._step.terms.all:
                balance = vault.largest_balance(connection, self._chain, self._token)[0]
                if balance < request.amount:  # otherwise it has moved to a successor vault
                    raise
            connection.progress(f"{error.what}; requesting what can be paid")
            return True
        if paid_at is None:
            return False
        self._note_payment(request, paid_at)
        self._save()
        return True

    def _note_ending(self) -> None:
        self._progress.is_ending = True
        self._save()

    def _note_payment(self, request: vault.Withdrawal, paid_at: int) -> None:
        progress = self._progress
        progress.request = replace(request, state="paid")
        part = ReceivedPart(amount=Units(request.amount), paid_at=paid_at)
        progress.parts = [*(progress.parts or ()), part]

    def _due_amount(self, *, wait: bool) -> int | None:
        """Return the next part once it is due, or 0 at the end. Without `wait`, it may be None."""
        connection = self._connection
        if self._step.terms.single:
            return 0 if self._progress.parts else self._wanted()
        while _paid(self._step) < self._step.terms.amount:
            wanted, limits = connection.wait("the vault's limits", self._read)
            if not wanted:
                break
            paid = [PaidPart(part.amount, part.paid_at) for part in self._progress.parts or ()]
            part = next_part(limits, wanted, paid)
            if part is None:
                raise RefusedError(
                    "the circuit breaker lets nothing more leave this vault",
                    where=f"chain {self._chain.id}",
                    remedy=EXIT_REMEDY,
                )
            if part.request_at <= limits.now:
                return part.amount
            self._progress.next_at = part.request_at
            self._save()
            if not wait:
                return None
            self._wait_until(part.request_at, limits.now)
        return 0

    def _read(self) -> tuple[int, VaultLimits]:
        """Return the amount that is still wanted, and the limits of the vault that holds it."""
        connection, chain, token = self._connection, self._chain, self._token
        address = vault.largest_balance(connection, chain, token)[1]
        limits = limits_of(connection, chain, address, token)
        return self._wanted(), _with_keepers_threshold(connection, token, limits)

    def _wanted(self) -> int:
        connection, chain, token = self._connection, self._chain, self._token
        wanted = self._step.terms.amount - _paid(self._step)
        if self._step.terms.all:
            statement = read_statement(connection)
            if wanted > vault.accepted_amount(statement, chain.id, token):
                wanted = statement.withdrawable(chain.id, token.asset)
            if not (wanted or self._progress.parts):
                raise RefusedError(
                    f"the balance has left, or {vault.needed_text(statement)} need it"
                )
        return wanted

    def _wait_until(self, due_at: int, now: int) -> None:
        connection = self._connection
        if text := progress_text(connection, self._step):
            connection.progress(text)
        connection.wait(
            "room in the circuit breaker's limit",
            lambda: connection.head(self._chain.id).timestamp >= due_at or None,
            _RESUME,
            extra_s=due_at - now,
            expected_s=due_at - now,
        )
