"""Give each action of an intent a type for its terms and one for its progress.

An `IntentStep` is the released record, with the dictionaries `terms` and `result`. Only this module
converts them: `read_step` returns the typed step, and `TypedStep.store` writes its progress back.
A field that is None has no key in the dictionary.
"""

from dataclasses import dataclass
from typing import Any, Literal

import msgspec

from keeper.common.errors import ConfigError
from keeper.snapshot.queries.outcomes import RequestState
from keeper.trader.account.triggers import TriggerKind
from keeper.trader.intents.intent import IntentStep, StepAction
from keeper.trader.vault.balances import Withdrawal
from keeper.trader.venue.perps import Trade
from keeper.trader.venue.price_exits import PriceExits

PoolAction = Literal["lend", "leave"]


class Units(int):
    """An amount in its smallest unit. It is stored as text, because JavaScript would round it."""


class StepTerms(msgspec.Struct, frozen=True, kw_only=True):
    """The inputs of a step."""


class StepProgress(msgspec.Struct, kw_only=True):
    """The observations of a step.

    Args:
        outcome: its result in words.
        reason: the contract's or the keepers' name for the cause of a refusal.
    """

    outcome: str | None = None
    reason: str | None = None


class CallProgress(StepProgress, kw_only=True):
    """`from_block` is the first block that can hold a call whose transaction is not known yet."""

    from_block: int | None = None


class DepositTerms(StepTerms, frozen=True, kw_only=True):
    """A deposit from the wallet. `token` is an address."""

    token: str
    amount: Units


class DepositProgress(CallProgress, kw_only=True):
    """A deposit is in the account once its transaction is mined."""

    transaction: str | None = None


class PoolTerms(StepTerms, frozen=True, kw_only=True):
    """`amount` is in µUSD for "lend", and in ppm of the account's share for "leave"."""

    amount: Units


class PoolProgress(CallProgress, kw_only=True):
    """A request to a liquidity pool.

    Args:
        state: its state, as a keeper last reported it.
        delay: why it has not ended.
        servable_uusd: the amount that keepers would have served instead of a refused loan.
    """

    transaction: str | None = None
    state: RequestState | None = None
    delay: str | None = None
    servable_uusd: int | None = None


class ScheduledPart(msgspec.Struct, frozen=True, kw_only=True):
    """A part of a withdrawal, with the times from the plan until its request and its payment."""

    amount: Units
    request_in_s: int
    paid_in_s: int


class ReceivedPart(msgspec.Struct, frozen=True, kw_only=True):
    """A part of a withdrawal, with the chain's time of its payment."""

    amount: Units
    paid_at: int


class WithdrawalTerms(StepTerms, frozen=True, kw_only=True):
    """A withdrawal from one vault to the address `to`.

    It has a `schedule` if the vault's limits split or delay it. With `all`, it shrinks to the
    tokens that nothing needs. With `needs_parts`, no single request could pay it. A `single` one
    is requested at once and as a whole, or refused.
    """

    token: str
    amount: Units
    to: str
    schedule: list[ScheduledPart] | None = None
    all: bool | None = None
    needs_parts: bool | None = None
    single: bool | None = None


class WithdrawalProgress(CallProgress, kw_only=True):
    """The fields of the newest `request` are stored beside the others.

    `part` is the amount of a request that may have been sent, and `next_at` is the chain's time at
    which the next one is due. `is_ending` means that the client may have cancelled the request.
    """

    request: Withdrawal | None = None
    parts: list[ReceivedPart] | None = None
    part: Units | None = None
    next_at: int | None = None
    is_ending: bool | None = None


class TradeTerms(StepTerms, frozen=True, kw_only=True):
    """The arguments of `perps.place_order`.

    A close that `follows_orders` waits for the pending ones, and closes at most what they leave.
    With `slippage_ppm`, an opening's limit is measured from the price at which it is sent.
    """

    market: str
    size: Units
    close: bool
    worst_e8: int
    stop_e8: int | None = None
    take_e8: int | None = None
    keeps_triggers: bool | None = None
    follows_orders: bool | None = None
    slippage_ppm: int | None = None


class TradeProgress(CallProgress, kw_only=True):
    """The fields of `request` are stored beside the others.

    `sent_size` and `sent_worst_e8` replace the terms in an order that may have been sent.
    """

    request: Trade | None = None
    sent_size: Units | None = None
    sent_worst_e8: int | None = None


class TriggerTerms(StepTerms, frozen=True, kw_only=True):
    """A trigger of a long (`side` 1) or a short (-1). A price of 0 removes it."""

    market: str
    side: int
    kind: TriggerKind
    price_e8: int


class TriggerProgress(CallProgress, kw_only=True):
    """A trigger is in force once its transaction is mined."""

    transaction: str | None = None


class UnwindTerms(StepTerms, frozen=True, kw_only=True):
    """Closes in about so many `rounds`. `sizes` has each chain's position before and afterwards."""

    market: str
    sizes: dict[str, tuple[Units, Units]]
    slippage_ppm: int
    rounds: int


class UnwindProgress(StepProgress, kw_only=True):
    """The rounds that have begun."""

    rounds: int = 0


class DeliveryTerms(StepTerms, frozen=True, kw_only=True):
    """A cross-chain order. `order` is its encoding in hex."""

    order: str
    within_s: int


class DeliveryProgress(StepProgress, kw_only=True):
    """`order` is the order's id, and `state` is its last known state in the settler."""

    order: str | None = None
    deadline: int | None = None
    transaction: str | None = None
    state: str | None = None
    filler: str | None = None


class PaymentTerms(StepTerms, frozen=True, kw_only=True):
    """A payment from the wallet, with the confirmed limits of its fee and gas."""

    token: str
    amount: Units
    to: str
    fee_uusd: int
    gas_uusd: int


class BridgeTerms(PaymentTerms, frozen=True, kw_only=True):
    """A transfer. `seconds` is its quoted time, and `section` is its bridge's configuration.

    With `all`, it sends the whole `max_input` to the owner, so that no dust stays on the origin.
    """

    destination: int
    max_input: Units
    seconds: int
    within_s: int
    bridge: str
    mode: str
    section: dict[str, Any]
    all: bool | None = None


class PaymentCall(msgspec.Struct, frozen=True, kw_only=True):
    """A call that may have been sent, with the nonce that it was expected to get."""

    to: str
    data: str
    value: Units
    nonce: int


class PaymentProgress(CallProgress, kw_only=True):
    """`input` leaves the wallet. The last three fields apply only to a transfer over a bridge."""

    input: Units | None = None
    call: PaymentCall | None = None
    transaction: str | None = None
    delay: str | None = None
    max_claim_uusd: int | None = None
    claim: str | None = None


class ExitTerms(StepTerms, frozen=True, kw_only=True):
    """With `cancel`, the exit ends unpaid."""

    cancel: bool = False


class MonitorTerms(StepTerms, frozen=True, kw_only=True):
    """A protection. A `floor_ppm` of 1,000,000 asks for no health level.

    With `closes_other_side`, it closes the side of a hedge that is left open alone. Plans of
    0.7.0 and earlier have that only if their owner asked for it.
    """

    floor_ppm: int
    target_ppm: int = 0
    budget_uusd: int = 0
    reduce: bool = False
    duration_s: int
    exits: PriceExits | None = None
    closes_other_side: bool | None = None


class MonitorProgress(StepProgress, kw_only=True):
    """The progress of a protection. Chains are keys in decimal.

    Args:
        until: the unix time of its end.
        began: each venue's first watched block, and the sizes by market before that block.
        liquidations: the description of each liquidation, by its transaction.
        held: the chain, size, quote and funding of each leg that the limits last applied to.
        held_block: the block of that reading on each chain.
        reached: the limit that the price has reached.
        is_filled: whether the close at that limit was filled.
        exit: how the position has ended.
        hedge: why the open side of a hedge was last closed.
        watched_at: the unix time of the last reading of the account.
        gap, missed: the last time without readings, and the last one with a limit in it.
    """

    until: int | None = None
    deposited_uusd: int = 0
    reductions: int = 0
    unprotected_checks: int = 0
    began: dict[str, tuple[int, dict[str, int]]] = {}
    liquidations: dict[str, str] = {}
    held: list[tuple[int, int, int, int]] | None = None
    held_block: dict[str, int] | None = None
    reached: str | None = None
    is_filled: bool | None = None
    exit: str | None = None
    hedge: str | None = None
    watched_at: int | None = None
    gap: str | None = None
    missed: str | None = None


@dataclass(frozen=True)
class TypedStep[T_co: StepTerms, P_co: StepProgress]:
    """A step's `record`, which holds its chain, text and state, and its converted dictionaries."""

    record: IntentStep
    terms: T_co
    progress: P_co

    def store(self) -> None:
        """Write the progress into the record. A step that has not begun keeps an empty result."""
        if self.record.result or self.progress != type(self.progress)():
            result = _dictionary(self.progress)
            self.record.result = result.pop("request", {}) | result


class DepositStep(TypedStep[DepositTerms, DepositProgress]):
    """The action "deposit", from the wallet's own funds."""


class PoolStep(TypedStep[PoolTerms, PoolProgress]):
    """The actions "lend" and "leave"."""

    @property
    def action(self) -> PoolAction:
        """The function of `House` that takes the request."""
        return "lend" if self.record.action == "lend" else "leave"


class WithdrawalStep(TypedStep[WithdrawalTerms, WithdrawalProgress]):
    """The action "withdraw"."""


class TradeStep(TypedStep[TradeTerms, TradeProgress]):
    """The action "trade"."""


class TriggerStep(TypedStep[TriggerTerms, TriggerProgress]):
    """The action "trigger"."""


class UnwindStep(TypedStep[UnwindTerms, UnwindProgress]):
    """The action "unwind"."""


class DeliveryStep(TypedStep[DeliveryTerms, DeliveryProgress]):
    """The action "order"."""


class TransferStep(TypedStep[BridgeTerms, PaymentProgress]):
    """The action "bridge"."""


class BridgedDepositStep(TypedStep[PaymentTerms, PaymentProgress]):
    """The action "deposit", of the tokens that a bridge has delivered to the wallet."""


class ExitStep(TypedStep[ExitTerms, StepProgress]):
    """The action "exit", which starts or finishes a chain's exit without keepers."""


class MonitorStep(TypedStep[MonitorTerms, MonitorProgress]):
    """The action "monitor"."""

    @property
    def open_exits(self) -> PriceExits | None:
        """The price limits, until their position has ended."""
        return None if self.progress.exit else self.terms.exits


Step = (
    DepositStep
    | PoolStep
    | WithdrawalStep
    | TradeStep
    | TriggerStep
    | UnwindStep
    | DeliveryStep
    | TransferStep
    | BridgedDepositStep
    | ExitStep
    | MonitorStep
)


def planned_step(action: StepAction, chain: int, text: str, terms: StepTerms) -> IntentStep:
    """Return the record of a step that has not begun."""
    return IntentStep(action, chain, text, _dictionary(terms))


def read_step(record: IntentStep) -> Step:
    """Return a record's typed step.

    Raises:
        ConfigError: its dictionaries do not fit its action.
    """
    terms, result = record.terms, record.result
    nested = result | {"request": result} if "transaction" in result else result
    match record.action:
        case "deposit" if "to" in terms:
            return BridgedDepositStep(
                record, _struct(terms, PaymentTerms), _struct(result, PaymentProgress)
            )
        case "deposit":
            return DepositStep(
                record, _struct(terms, DepositTerms), _struct(result, DepositProgress)
            )
        case "lend" | "leave":
            return PoolStep(record, _struct(terms, PoolTerms), _struct(result, PoolProgress))
        case "withdraw":
            return WithdrawalStep(
                record, _struct(terms, WithdrawalTerms), _struct(nested, WithdrawalProgress)
            )
        case "trade":
            return TradeStep(record, _struct(terms, TradeTerms), _struct(nested, TradeProgress))
        case "trigger":
            return TriggerStep(
                record, _struct(terms, TriggerTerms), _struct(result, TriggerProgress)
            )
        case "order":
            return DeliveryStep(
                record, _struct(terms, DeliveryTerms), _struct(result, DeliveryProgress)
            )
        case "bridge":
            return TransferStep(
                record, _struct(terms, BridgeTerms), _struct(result, PaymentProgress)
            )
        case "unwind":
            return UnwindStep(record, _struct(terms, UnwindTerms), _struct(result, UnwindProgress))
        case "exit":
            return ExitStep(record, _struct(terms, ExitTerms), _struct(result, StepProgress))
        case "monitor":
            return MonitorStep(
                record, _struct(terms, MonitorTerms), _struct(result, MonitorProgress)
            )


def _dictionary(struct: msgspec.Struct) -> dict[str, Any]:
    fields = msgspec.to_builtins(struct, enc_hook=lambda units: str(int(units)))
    return {key: value for key, value in fields.items() if value is not None}


def _struct[S: msgspec.Struct](fields: dict[str, Any], kind: type[S]) -> S:
    try:
        return msgspec.convert(fields, kind, dec_hook=lambda _, text: Units(text))
    except msgspec.ValidationError as error:
        raise ConfigError(
            f"a step of the intent is damaged: {error}", remedy="remove the intent's file"
        ) from None
