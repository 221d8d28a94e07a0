"""Route collateral to a margin account over the makers' current lanes.

offers.json, latest certified cut ─▶ makers' balances and obligations, breakers ─┐
escrow logs up to the cut ─────────▶ makers' recent fees and delivery times ─────┴▶ lanes
amount or target health ─▶ a route that arrives while the account is still safe ─▶ legs, plan

`Leg` is a balance, debt or position of the account, and not a flow's payment. A place is (chain,
asset).
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from keeper.common.abi import balance_of
from keeper.common.errors import ConfigError
from keeper.common.legs import Leg
from keeper.common.storage.files import read_json
from keeper.common.units import PPM, ChainId, symbol_text
from keeper.contracts import decode_result, encode_call
from keeper.contracts.records.escrow import STAGE_LOCKED, STAGE_PLEDGED, Flow, FlowLeg
from keeper.flows.certified_state import CertifiedState
from keeper.flows.health import seconds_above
from keeper.flows.migration import (
    collateral_shortfall,
    quote_exact_output,
    route_legs,
    token_amount_for,
)
from keeper.flows.offer_history import recent_deliveries
from keeper.flows.offers import MakerOffer, OfferState, build_graph, open_obligations, read_offers
from keeper.flows.plans import PlannedFlow, overdraft_faults
from keeper.margin.breaker import BreakerLevel, RestrictedAction
from keeper.margin.engine import AccountMargin
from keeper.route.graph import Place
from keeper.route.plans import plan_of
from keeper.route.quote import Quote, RouteRequest
from keeper.transactions.sessions.session import Session


@dataclass(frozen=True, slots=True)
class CollateralRequest:
    """Collateral for an `account`, which its `owner` pays at `origin`.

    Without an `amount` in the smallest unit, it is as much as reaches `health_ppm`.
    """

    origin: Place
    target: Place
    owner: bytes
    account: bytes
    amount: int
    health_ppm: int
    deposit_ppm: int


@dataclass(frozen=True, slots=True)
class CollateralRoute:
    """A route that arrives within `seconds`, or at any time if that is 0."""

    quote: Quote
    seconds: int
    legs: Sequence[FlowLeg]
    planned: PlannedFlow


async def route_collateral(
    state: CertifiedState, session: Session, offers: Path, request: CollateralRequest
) -> CollateralRoute:
    """Return the best route over the offers in a file.

    Raises:
        ConfigError: no route delivers the amount while the account is safe.
    """
    target = request.target
    where = str(offers)
    deposit_ppm = request.deposit_ppm
    required, seconds = _amount_and_deadline(
        state, request.account, target, request.amount, request.health_ppm
    )
    maker_offers = read_offers(read_json(offers), where)
    graph = build_graph(
        state.spec, await offer_states(state, session, maker_offers, target, deposit_ppm)
    )
    quote = quote_exact_output(
        graph, RouteRequest(request.origin, target, required, seconds * 1000)
    )
    if quote is None:
        raise ConfigError(
            f"no route delivers {required} to {target.chain}:{symbol_text(target.asset)}"
            + (f" in {seconds} s" if seconds else ""),
            where=where,
            remedy="ask for less, or find more makers: keeper route explain shows what is left out",
        )
    try:
        legs = route_legs(
            state.spec, quote, owner=request.owner, account=request.account, deposit_ppm=deposit_ppm
        )
    except KeyError as error:
        raise ConfigError(f"the route cannot be paid: {error}", where=where) from error
    plan = plan_of(graph, quote)
    if faults := overdraft_faults(graph, plan):
        remedy = "keep only one of this maker's offers to that destination, or request less"
        raise ConfigError(faults[0], where=where, remedy=remedy)
    planned = PlannedFlow(plan, request.owner, request.account, deposit_ppm)
    return CollateralRoute(quote, seconds, legs, planned)


def _amount_and_deadline(
    state: CertifiedState, account: bytes, place: Place, amount: int, health_ppm: int
) -> tuple[int, int]:
    """Return the amount that must arrive and the deadline in seconds (0 if there is no risk)."""
    exposed = _legs_at_risk(state, account)
    if exposed is None:
        if not amount:
            raise ConfigError(
                "the account has no positions, so it has no health factor",
                where="--health",
                remedy="give an --amount",
            )
        return amount, 0
    legs, margin = exposed
    asset = state.parameters.margin.asset_of.get(place.asset)
    price = state.agreed.prices.get(place.asset)
    if not amount:
        if asset is None or price is None:
            raise ConfigError(
                f"{symbol_text(place.asset)} is not accepted as collateral, or has no price",
                where="--to",
            )
        # `requirement` is the maintenance margin in µUSD.
        shortfall = collateral_shortfall(margin.equity, margin.requirement, health_ppm)
        amount = token_amount_for(shortfall, price.price_e8, asset.decimals, asset.haircut_ppm)
    if not amount:
        raise ConfigError("the account already has that health factor", where="--health")
    seconds = _seconds_until_liquidatable(state, legs, margin)
    if not seconds:
        raise ConfigError(
            "the account may be liquidated before anything arrives",
            where="--account",
            remedy="reduce the position",
        )
    return amount, seconds


def _legs_at_risk(
    state: CertifiedState, account: bytes
) -> tuple[tuple[Leg, ...], AccountMargin] | None:
    """Return an account's legs and margin, or None if it has no positions at risk.

    Raises:
        ConfigError: one of its markets has no agreed price.
    """
    legs = state.legs(account)
    if not legs:
        return None
    margin = state.margin(legs)
    if margin is None:
        raise ConfigError("a market of the account has no agreed price", where="--account")
    return (legs, margin) if margin.requirement else None


def safe_seconds(state: CertifiedState, account: bytes) -> int | None:
    """Return the seconds for which an account is sure to stay healthy; None if not at risk."""
    exposed = _legs_at_risk(state, account)
    return None if exposed is None else _seconds_until_liquidatable(state, *exposed)


def safe_time_text(seconds: int | None) -> str:
    """Format a result of `safe_seconds`."""
    return "any time: it has no position at risk" if seconds is None else f"{seconds} s"


def _seconds_until_liquidatable(
    state: CertifiedState, legs: tuple[Leg, ...], margin: AccountMargin
) -> int:
    return seconds_above(state.parameters.margin, state.prices, legs, margin, PPM)


async def offer_states(
    state: CertifiedState,
    session: Session,
    offers: tuple[MakerOffer, ...],
    place: Place,
    deposit_ppm: int,
    flow: Flow | None = None,
) -> Mapping[MakerOffer, OfferState]:
    """Read the state of each offer. Funds that makers committed to `flow` count as available."""
    parameters = state.parameters
    price, asset = state.agreed.prices.get(place.asset), parameters.margin.asset_of.get(place.asset)
    if price is None or asset is None:
        raise ConfigError(
            f"{symbol_text(place.asset)} has no agreed price, so a lane's limit is not known",
            where="--to",
        )
    if state.differing:  # the chains whose logs do not match the hashes in the cut
        raise ConfigError(
            "the endpoint's data differs from the certified state",
            where=f"chain {state.differing[0]}",
            remedy="set another endpoint; keeper doctor has details",
        )
    chains = {spec.id for spec in state.spec.chains}
    unknown = {chain for offer in offers for chain in (offer.origin, offer.destination)} - chains
    if unknown:
        raise ConfigError(
            f"offers for chain {min(unknown)}, which the network does not have", where="OFFERS"
        )
    limit = token_amount_for(
        parameters.breakers.lane_capacity, price.price_e8, asset.decimals, haircut_ppm=0
    )
    obligations = open_obligations(state.spec, state.tables, () if flow is None else (flow.id,))
    deliveries_by_offer = await recent_deliveries(session, state, offers)
    states = {}
    for offer in offers:
        destination = state.spec.chain(offer.destination)
        token = next(
            (token.address for token in destination.tokens if token.asset == offer.asset), None
        )
        if token is not None:
            balance = await token_balance(session, destination.id, token, offer.maker)
            if flow is not None:
                balance += await _escrowed_amount(session, flow, destination.id, token, offer.maker)
            due = obligations.get((Place(destination.id, offer.asset), offer.maker), 0)
            stopped = await _stopped(state, session, offer)
            deliveries = deliveries_by_offer.get(offer, ())
            states[offer] = OfferState(balance, due, limit, deposit_ppm, stopped, deliveries)
    return states


async def _escrowed_amount(
    session: Session, flow: Flow, chain: ChainId, token: bytes, payer: bytes
) -> int:
    """Return the amount of a token that a payer has deposited or locked for an unsettled flow."""
    committed = 0
    for leg in flow.legs:
        if (leg.chain, leg.token, leg.payer) == (chain, token, payer):
            call = ("Escrow", "stage", flow.id, leg.hash)
            (stage,) = await call_view(session, chain, leg.escrow, *call)
            committed += leg.deposit if stage in (STAGE_PLEDGED, STAGE_LOCKED) else 0
            # `due` is the amount that locking takes, in addition to the deposit.
            committed += leg.due if stage == STAGE_LOCKED else 0
    return committed


async def _stopped(state: CertifiedState, session: Session, offer: MakerOffer) -> bool:
    """Return whether a circuit breaker at either end stops the offer's lane."""
    for chain in (offer.origin, offer.destination):
        breaker = state.spec.chain(chain).contract("Breaker")
        if breaker is not None:
            call = ("Breaker", "level", offer.scope, int(RestrictedAction.WITHDRAW))
            (level,) = await call_view(session, chain, breaker, *call)
            if level >= BreakerLevel.STOP:
                return True
    return False


async def call_view(
    session: Session, chain: ChainId, to: bytes, contract: str, function: str, *args: object
) -> tuple[Any, ...]:
    """Return the results of a view function at the latest block."""
    raw = await session.call(chain, to, encode_call(contract, function, *args))
    return decode_result(contract, function, raw)


async def token_balance(session: Session, chain: ChainId, token: bytes, owner: bytes) -> int:
    """Return an ERC-20 balance at the latest block."""
    return int.from_bytes((await session.call(chain, token, balance_of(owner)))[:32])
