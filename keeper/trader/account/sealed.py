"""Describe an account at the cut, the final blocks by which keepers judge it.

A keeper's answer fills this (keepers/answers.py), or else the chains do (final_state.py).
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from keeper.common.hex_input import read_bytes
from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId, symbol
from keeper.contracts.records.escrow import EscrowedLeg, decoded
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.outstanding import Place
from keeper.snapshot.holdings import MAX_LEG
from keeper.snapshot.queries.account_basis import MAX_FLOW_LEGS
from keeper.snapshot.queries.objects import (
    AccountLoan,
    AccountPool,
    AccountRequest,
    AwardCharge,
    CoinPayment,
    LockedLeg,
    QueuePlace,
)

BalanceKey = tuple[int, bytes, bytes]
"""(chain, vault, asset)."""
PREPARED_BYTES = 12 * 32


class Missing(StrEnum):
    """A part of a statement that can be unknown."""

    COINS = "coins"
    """Collateral on Bitcoin-family chains. It counts as 0."""
    COVER = "cover"
    """The share of a gain that a pool can pay. Gains count at their face value."""
    PARAMETERS = "parameters"
    """Changes by governance. The founding margins apply."""
    DEBTS = "debts"
    """Final results and fees that are not settled. They count as 0."""
    FINAL_STATE = "final_state"
    """The account at a chain's final block, and so its results since."""
    REQUESTS = "requests"
    """Loans, and the keepers' answers to requests."""
    PENDING = "pending"
    """Pending orders, and locked legs of flows."""
    CONFIRMATION = "confirmation"
    """A second keeper's agreement with the figures."""


_NAMES = {
    Missing.COINS: "bitcoin collateral",
    Missing.COVER: "the pools' cover",
    Missing.PARAMETERS: "changes of the margins",
    Missing.DEBTS: "unsettled results",
    Missing.FINAL_STATE: "the final state",
    Missing.REQUESTS: "loans and requests",
    Missing.PENDING: "pending orders and flows",
    Missing.CONFIRMATION: "whether a second keeper agrees",
}


@dataclass(frozen=True, slots=True)
class SealedState:
    """An account at the cut.

    Args:
        keeper: the origin of the keeper's URL, or no text if the chains were read.
        cut: the block of each EVM chain. A chain whose final state is unknown is absent.
        legs: the balances, positions and unsettled results by which keepers decide.
        balances: the vaults' balances, which include withdrawals in flight.
        realised: the sum of the account's results at each chain's venue.
        parameters: those in force.
        unknown: the cause of each part that this source lacks.
        ages: the age of each chain's block in seconds, where the source knows it.
        payable: the ppm of a gain that each insolvent pool can pay.
        credits: the limits that keepers count, also if they have ended above the cut.
        unreliable: the part of each balance that secures no new credit.
        omitted: the unsettled result at each venue, if the account is too small to have `legs`.
        requests: None if the source does not list them.
        charges: the open awards whose execution keepers will charge for.
        flow_legs: the account's locked legs of flows; None if the source does not list them.
        funding: the funding index by chain and market, where the source knows it.
        trigger_chains: the chains whose triggers this keeper says that it fires.
    """

    keeper: str
    cut: Mapping[ChainId, int]
    legs: tuple[Leg, ...]
    balances: Mapping[BalanceKey, int]
    realised: Mapping[ChainId, int]
    parameters: Parameters
    unknown: Mapping[Missing, str] = field(default_factory=dict)
    ages: Mapping[ChainId, int] = field(default_factory=dict)
    payable: Mapping[ChainId, int] = field(default_factory=dict)
    credits: Mapping[Place, int] = field(default_factory=dict)
    unreliable: Mapping[BalanceKey, int] = field(default_factory=dict)
    omitted: Mapping[ChainId, int] = field(default_factory=dict)
    requests: tuple[AccountRequest, ...] | None = None
    loans: tuple[AccountLoan, ...] = ()
    coin_payments: tuple[CoinPayment, ...] = ()
    pools: tuple[AccountPool, ...] = ()
    deleveraging: tuple[QueuePlace, ...] = ()
    warnings: tuple[str, ...] = ()
    charges: tuple[AwardCharge, ...] = ()
    flow_legs: tuple[EscrowedLeg, ...] | None = None
    funding: Mapping[tuple[int, bytes], int] = field(default_factory=dict)
    trigger_chains: frozenset[int] = field(default=frozenset(), compare=False)

    @property
    def positions(self) -> frozenset[Leg]:
        """The open positions."""
        return positions_among(self.legs)


def positions_among(legs: Iterable[Leg]) -> frozenset[Leg]:
    """Return the legs that are open positions."""
    return frozenset(leg for leg in legs if leg.kind is LegKind.PERP and leg.size)


def checked_charges(spec: NetworkSpec, rows: Iterable[AwardCharge]) -> tuple[AwardCharge, ...]:
    """Return a keeper's charges, or raise `ValueError` or `FlowkeeperError` for a wrong one."""
    charges = tuple(rows)
    for row in charges:
        is_listed = spec.chain(ChainId(row.chain)).contract("Perps") and symbol(row.market)
        if not (is_listed and 0 < row.size <= MAX_LEG and 0 <= row.charge_uusd <= MAX_LEG):
            raise ValueError("a charge is impossible")
    return charges


def locked_legs(
    spec: NetworkSpec, rows: tuple[LockedLeg, ...] | None
) -> tuple[EscrowedLeg, ...] | None:
    """Return a keeper's legs of flows, and raise as `checked_charges` does."""
    if rows is None:
        return None
    if len(rows) > MAX_FLOW_LEGS or not all(0 <= at.index < 256 for at in rows):
        raise ValueError("its legs of flows are impossible")
    return tuple(
        decoded(
            ChainId(row.chain),
            spec.chain(ChainId(row.chain)).contract("Escrow") or b"",
            read_bytes(row.flow, 32),
            row.index.to_bytes(32),
            read_bytes(row.event, PREPARED_BYTES),
        )
        for row in rows
    )


def balance_key(leg: Leg) -> BalanceKey:
    """Return the key of a collateral leg."""
    return leg.chain, leg.venue, leg.market


def unknown_parts(unknown: Mapping[str, str] | Mapping[Missing, str]) -> list[str]:
    """Return each cause with the names of the parts that it leaves unknown."""
    by_cause: dict[str, list[str]] = {}
    for part, cause in unknown.items():
        by_cause.setdefault(cause, []).append(_NAMES[Missing(part)])
    return [f"{', '.join(names)} ({cause})" for cause, names in by_cause.items()]


def unknown_text(unknown: Mapping[str, str] | Mapping[Missing, str]) -> str:
    """Return the same as one clause, or no text."""
    return f"unknown: {'; '.join(unknown_parts(unknown))}" if unknown else ""
