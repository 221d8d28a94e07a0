"""Read a decision's fields by name, with one tuple for each kind in keeper/contracts/leaves.py.

    fields_of(decision, CreditFields).limit

`Decision.fields` stays a plain tuple, because its bytes are agreed.
"""

from typing import NamedTuple

from keeper.snapshot.decisions import Decision


class CreditFields(NamedTuple):
    """The fields that every `Credit` has."""

    account: bytes
    limit: int
    nonce: int
    expiry: int


class HeartbeatFields(NamedTuple):
    """The fields of a `Heartbeat`."""

    until: int


class ReleaseFields(NamedTuple):
    """The fields of a `Release`. `to` is an address."""

    account: bytes
    token: bytes
    amount: int
    to: bytes
    nonce: int
    expiry: int


class TransferFields(NamedTuple):
    """The fields of a `Transfer`, by which `account` pays the account `to`."""

    account: bytes
    to: bytes
    token: bytes
    amount: int
    nonce: int
    expiry: int


class AwardFields(NamedTuple):
    """The fields that an `Award` has in every contract version."""

    task: bytes
    account: bytes
    venue: bytes
    market: bytes
    max_size: int
    price: int
    ranks: tuple[bytes, ...]
    start: int
    exclusive: int
    step: int
    open_at: int
    last: int
    lock: int


class PenaltyFields(NamedTuple):
    """The fields of a `Penalty`."""

    task: bytes
    keeper: bytes
    amount: int
    beneficiary: bytes
    nonce: int
    expiry: int


class BreakerChangeFields(NamedTuple):
    """The fields of a `BreakerChange`."""

    scope: bytes
    action: int
    level: int
    nonce: int
    until: int


class FlowOutcomeFields(NamedTuple):
    """The fields of a `FlowOutcome`."""

    flow: bytes
    outcome: int
    late: int


class QuoteFields(NamedTuple):
    """The fields of a `Quote`."""

    account: bytes
    number: int
    terms: bytes
    price_e8: int


_LAYOUTS: dict[str, type] = {
    "Credit": CreditFields,
    "Heartbeat": HeartbeatFields,
    "Release": ReleaseFields,
    "Transfer": TransferFields,
    "Award": AwardFields,
    "Penalty": PenaltyFields,
    "BreakerChange": BreakerChangeFields,
    "FlowOutcome": FlowOutcomeFields,
    "Quote": QuoteFields,
}


def fields_of[Fields: tuple[object, ...]](decision: Decision, layout: type[Fields]) -> Fields:
    """Return the fields of a decision whose kind the caller has checked."""
    assert _LAYOUTS[decision.kind] is layout, f"a {decision.kind} has no {layout.__name__}"
    return tuple.__new__(layout, decision.fields)  # several times faster than calling the class


def payment_of(decision: Decision) -> ReleaseFields | TransferFields:
    """Return the fields of a release or a transfer."""
    if decision.kind == "Release":
        return fields_of(decision, ReleaseFields)
    return fields_of(decision, TransferFields)
