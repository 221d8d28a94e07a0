"""`keeper trade flow plan`: route collateral to a margin account over the makers' current lanes.

offers.json, latest certified cut ─▶ makers' balances and obligations, breakers ─┐
escrow logs up to the cut ─────────▶ makers' recent fees and delivery times ─────┴▶ lanes
amount or target health ─▶ a route that arrives while the account is still safe ─▶ legs, plan

Other payers verify the plan with `keeper trade flow check`.

`Leg` is a balance, debt or position of the account, and not a flow's payment. A place is (chain,
asset).
"""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.amounts import with_chain_ids
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import call_view, session_of, token_balance
from keeper.cli.common.options import amount_option, health_ppm_option, percent_option
from keeper.cli.common.output import Home, JsonFlag, print_json, print_rows, print_table
from keeper.cli.common.state import home_state
from keeper.common.errors import ConfigError
from keeper.common.hex_input import read_address, read_bytes
from keeper.common.legs import Leg
from keeper.common.storage.files import read_json
from keeper.common.units import PPM, ChainId, symbol_text
from keeper.contracts.records.escrow import STAGE_LOCKED, STAGE_PLEDGED, Flow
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
from keeper.flows.plans import PlannedFlow, overdraft_faults, planned_to_json
from keeper.flows.terms import leg_to_json
from keeper.margin.breaker import BreakerLevel, RestrictedAction
from keeper.margin.engine import AccountMargin
from keeper.route.files import parse_place
from keeper.route.graph import Place
from keeper.route.plans import plan_of
from keeper.route.quote import Quote, RouteRequest, name_of
from keeper.settings import config


@asynchronous
async def plan(
    offers: Annotated[Path, typer.Argument(help="JSON list of makers' offers.")],
    origin: Annotated[str, typer.Option("--from", help="Where the funds are, as chain:SYMBOL.")],
    target: Annotated[str, typer.Option("--to", help="Where they are needed, as chain:SYMBOL.")],
    account: Annotated[str, typer.Option(help="The receiving margin account, 32 bytes.")],
    payer: Annotated[str, typer.Option(help="Address of the funds' owner.")],
    out: Annotated[Path, typer.Option(help="Where to write the legs.")],
    home: Home = Path(),
    amount: Annotated[
        int,
        amount_option("Amount to deliver, in the smallest unit; 0 uses --health.", dollars=False),
    ] = 0,
    health_ppm: Annotated[
        int,
        health_ppm_option("Health factor to reach, instead of an amount.", "--health", minimum=0),
    ] = 0,
    deposit_ppm: Annotated[
        int, percent_option("Security deposit per leg, as 1% or in ppm.", "--deposit", maximum=PPM)
    ] = 10_000,
    plan_out: Annotated[
        Path | None,
        typer.Option("--plan", help="Where to write the plan, which other payers check."),
    ] = None,
    as_json: JsonFlag = False,
) -> None:
    """Find the best route for collateral, and write its legs for `keeper trade flow draft`.

    An offer has maker, origin, destination, asset, fee_ppm, p50_ms, p95_ms and optionally
    fee_fixed. Once the escrows show enough deliveries by a maker, its observed fee and times are
    used instead.
    """
    state = await home_state(home)
    settings = config.load(home.resolve())
    try:
        owner = read_address(payer)
        receiver = read_bytes(account, 32)
    except ValueError as error:
        raise ConfigError(f"cannot plan: {error}", where="--payer, --account") from error
    places = (parse_place(with_chain_ids(origin)), parse_place(with_chain_ids(target)))
    required, seconds = _amount_and_deadline(state, receiver, places[1], amount, health_ppm)
    maker_offers = read_offers(read_json(offers), str(offers))
    graph = build_graph(
        state.spec, await offer_states(state, settings, maker_offers, places[1], deposit_ppm)
    )
    quote = quote_exact_output(graph, RouteRequest(*places, required, seconds * 1000))
    if quote is None:
        raise ConfigError(
            f"no route delivers {required} to {target}" + (f" in {seconds} s" if seconds else ""),
            where=str(offers),
            remedy="ask for less, or find more makers: keeper route explain shows what is left out",
        )
    try:
        legs = route_legs(state.spec, quote, owner=owner, account=receiver, deposit_ppm=deposit_ppm)
    except KeyError as error:
        raise ConfigError(f"the route cannot be paid: {error}", where=str(offers)) from error
    route_plan = plan_of(graph, quote)
    if faults := overdraft_faults(graph, route_plan):
        remedy = "keep only one of this maker's offers to that destination, or request less"
        raise ConfigError(faults[0], where=str(offers), remedy=remedy)
    out.write_text(json.dumps([leg_to_json(leg) for leg in legs], indent=2) + "\n")
    if plan_out is not None:
        planned = planned_to_json(PlannedFlow(route_plan, owner, receiver, deposit_ppm))
        plan_out.write_text(json.dumps(planned, indent=2) + "\n")
    _show(quote, seconds, [leg_to_json(leg) for leg in legs], as_json)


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
    settings: config.Config,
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
    deliveries_by_offer = await recent_deliveries(session_of(settings), state, offers)
    states = {}
    for offer in offers:
        destination = state.spec.chain(offer.destination)
        token = next(
            (token.address for token in destination.tokens if token.asset == offer.asset), None
        )
        if token is not None:
            balance = await token_balance(settings, destination.id, token, offer.maker)
            balance += (
                0
                if flow is None
                else await _escrowed_amount(settings, flow, destination.id, token, offer.maker)
            )
            due = obligations.get((Place(destination.id, offer.asset), offer.maker), 0)
            stopped = await _stopped(state, settings, offer)
            deliveries = deliveries_by_offer.get(offer, ())
            states[offer] = OfferState(balance, due, limit, deposit_ppm, stopped, deliveries)
    return states


async def _escrowed_amount(
    settings: config.Config, flow: Flow, chain: ChainId, token: bytes, payer: bytes
) -> int:
    """Return the amount of a token that a payer has deposited or locked for an unsettled flow."""
    committed = 0
    for leg in flow.legs:
        if (leg.chain, leg.token, leg.payer) == (chain, token, payer):
            call = ("Escrow", "stage", flow.id, leg.hash)
            (stage,) = await call_view(settings, chain, leg.escrow, *call)
            committed += leg.deposit if stage in (STAGE_PLEDGED, STAGE_LOCKED) else 0
            # `due` is the amount that locking takes, in addition to the deposit.
            committed += leg.due if stage == STAGE_LOCKED else 0
    return committed


async def _stopped(state: CertifiedState, settings: config.Config, offer: MakerOffer) -> bool:
    """Return whether a circuit breaker at either end stops the offer's lane."""
    for chain in (offer.origin, offer.destination):
        breaker = state.spec.chain(chain).contract("Breaker")
        if breaker is not None:
            call = ("Breaker", "level", offer.scope, int(RestrictedAction.WITHDRAW))
            (level,) = await call_view(settings, chain, breaker, *call)
            if level >= BreakerLevel.STOP:
                return True
    return False


def _show(quote: Quote, seconds: int, legs: list[dict[str, Any]], as_json: bool) -> None:
    value = {
        "sent": quote.sent,
        "delivered": quote.delivered,
        "bound": quote.certificate.bound,  # no route can deliver more than this
        "latency_ms": quote.latency_ms,
        "within_s": seconds,
        "left_out": [list(pair) for pair in quote.left_out],
        "legs": legs,
    }
    if as_json:
        print_json(value)
        return
    rows = [(name, value[name]) for name in ("sent", "delivered", "bound", "latency_ms")]
    print_rows("Route", [*rows, ("account is safe for", safe_time_text(seconds or None))])
    hops = [
        (name_of(hop.edge.way), hop.edge.origin.chain, hop.amount, hop.min_out)
        for hop in quote.hops
    ]
    print_table(("through", "from chain", "amount", "arrives"), hops, "Hops")
    if quote.left_out:
        print_table(("left out", "why"), quote.left_out)
