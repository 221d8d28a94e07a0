"""Sample inputs (views) for `keeper policy check`: a crash with work for every kind of policy.

Falling prices create tasks. The keeper's funds run low on `CHAIN` and are spare on another, with
lanes (one-way bridge routes) between them. Orders open and close, duties are auctioned, and a token
accumulates that two venues can hedge. All of it is generated from a seed, identically on every
machine, so no recorded data is needed.

A venue's `room` is the notional that the keeper may still open there. A lane's `security` is its
trust model: 0 is a canonical bridge, and 1 an optimistic one. `Wide` is a 128-bit integer.
"""

import hashlib
import random

import msgspec

from policies.api import (
    Bond,
    BondLock,
    BridgeQuote,
    Duty,
    Gas,
    Holding,
    Kind,
    MarketView,
    Order,
    PastAuction,
    Ready,
    Venue,
    Wide,
)
from policies.backtest.simulators.market import MarketSimulator
from policies.data.initial_state import CHAIN, ETH, PRICE_UNIT, USDC, generate_view
from policies.views import DEFINITIONS, Sample

OTHER_CHAIN = 10
"""A second chain, where this keeper's funds are spare."""
DEVNET = (31501, 31502)
"""The chain ids of a devnet. A policy that is written for a devnet names them in its settings."""
OWN_ACCOUNT = b"own".ljust(32, b"\0")
VIEWS, ACCOUNTS = 40, 60
USD = 10**6
LOCK_MS = 960_000
SCARCE_BONDS = {6: 100_000 * USD, 5: 2_500 * USD, 4: 500 * USD, 3: 100 * USD, 2: 20 * USD, 1: 0}
"""The own free bond, by the number of views that follow. In the last view, its locks have ended."""


def crash_views(
    count: int = VIEWS, accounts: int = ACCOUNTS, step_ms: int = 1_000
) -> list[MarketView]:
    """Return one view per step while ETH falls from 2,000 USD by 12 USD per view."""
    start = generate_view(2_000 * PRICE_UNIT, at_ms=1_700_000_000_000, accounts=accounts, seed=7)
    simulator = MarketSimulator(start)
    views = []
    for step in range(count):
        prices = ((ETH, (2_000 - 12 * step) * PRICE_UNIT), (USDC, PRICE_UNIT))
        view = with_inventory(simulator.tick(simulator.now_ms + step_ms, prices), step)
        views.append(_with_devnet(view) if step % 4 == 3 else view)
    return views


def views_of_kind(kind: Kind) -> list[MarketView]:
    """Return the crash on the schedule of a kind of policy, with auctions."""
    views = crash_views(step_ms=DEFINITIONS[kind].min_interval_ms or 1_000)
    past = tuple(_past_auction(view.view) for view in views)
    return [
        msgspec.structs.replace(
            _with_bonds(view, step, drains=kind is Kind.LIQUIDATION),
            auctions=past[:step],
            orders=(*view.orders[:1], *map(_auctioned, view.orders[1:])),
        )
        for step, view in enumerate(views)
    ]


def _with_bonds(view: MarketView, step: int, *, drains: bool) -> MarketView:
    """Return the view with a rival whose bond runs out. If it `drains`, so does the own bond."""
    total = view.bond_free
    lock = BondLock(amount=total * step // (VIEWS - 1), until_ms=view.now_ms + LOCK_MS)
    rival = Bond(keeper=b"\x01" * 20, total=total, free=total - lock.amount, locks=(lock,))
    scarce = SCARCE_BONDS.get(VIEWS - 1 - step) if drains else None
    free = total if scarce is None else scarce
    first = BondLock(amount=(total - free) // 2, until_ms=view.now_ms - 1_000)  # finality is late
    second = BondLock(amount=total - free - first.amount, until_ms=view.now_ms + LOCK_MS)
    own = Bond(OWN_ACCOUNT[:20], total, free, locks=(first, second) if free < total else ())
    return msgspec.structs.replace(
        view, bond_free=free, bond=own, rival_bonds=(rival,), lock_ms=LOCK_MS
    )


def _auctioned(order: Order) -> Order:
    fee = order.given_amount - order.asked_amount
    return msgspec.structs.replace(order, auctioned=True, max_rebate=fee)


def _past_auction(view: int) -> PastAuction:
    """Return in turn a win without a rival, a loss, and an auction without this keeper's bid."""
    rivals = ((b"\x01" * 20, 95 * USD), (b"\x02" * 20, 80 * USD))[: view % 3]
    own_bid, price = ((90 * USD, USD), (90 * USD, 90 * USD), (None, 80 * USD))[view % 3]
    task = view.to_bytes(32, "big")
    return PastAuction(task, view, 100 * USD, price, not rivals, own_bid, rivals)


def calm_past(first: MarketView, ready: Ready) -> list[Sample]:
    """Return invented prices before a view, so that a policy is checked with its full history."""
    rng, step_ms = random.Random(7), ready.history_step_s * 1000
    return [
        (
            first.now_ms - steps * step_ms,
            tuple(
                (row.market, row.price + row.price * rng.randint(-100, 100) // 100_000)
                for row in first.prices
            ),
        )
        for steps in range(ready.history, 0, -1)
    ]


def _with_devnet(view: MarketView) -> MarketView:
    """Return the view with a devnet's funds, and a lane in each direction between its chains."""
    funds = Wide(100_000 * USD)
    lanes = (
        BridgeQuote(
            b"\x0d" * 20, origin, destination, USDC, fee_ppm=200, fee_fixed=0, p50_ms=5_000,
            p95_ms=10_000, security=1, capacity=funds,
        )
        for origin, destination in (DEVNET, DEVNET[::-1])
    )  # fmt: skip
    return msgspec.structs.replace(
        view,
        inventory=(*view.inventory, *(Holding(chain, USDC, funds) for chain in DEVNET)),
        gas=(*view.gas, *(Gas(chain, 10**7, 2_000 * PRICE_UNIT) for chain in DEVNET)),
        bridges=(*view.bridges, *lanes),
    )


def with_inventory(view: MarketView, step: int) -> MarketView:
    """Return the view with own funds that drain, lanes that refill them, and an order or two."""
    lanes = ((b"\x0a" * 20, 400, 0, 900_000, 1), (b"\x0b" * 20, 900, USD, 90_000, 0))
    return msgspec.structs.replace(
        view,
        inventory=(
            Holding(OTHER_CHAIN, USDC, Wide(3_000_000 * USD)),
            Holding(CHAIN, USDC, Wide(max(0, 2_000_000 - 49_000 * step) * USD)),
            Holding(CHAIN, ETH, Wide(step * 10**18)),
        ),
        gas=(*view.gas, Gas(OTHER_CHAIN, 10**7, 2_000 * PRICE_UNIT)),
        venues=tuple(
            Venue(
                OWN_ACCOUNT, chain, venue=bytes([chain]) * 20, market=ETH, room=50_000 * USD,
                until_ms=view.now_ms + 3_600_000, fee_ppm=fee_ppm, fee_fixed=20_000,
                funding_ppm=100 - 10 * step, latency_ms=30_000,
            )
            for chain, fee_ppm in ((CHAIN, 450), (OTHER_CHAIN, 500))
        ),
        bridges=tuple(
            BridgeQuote(
                bridge, OTHER_CHAIN, CHAIN, USDC, fee_ppm, fee_fixed, p95_ms // 2, p95_ms, security,
                capacity=Wide(500_000 * USD),
            )
            for bridge, fee_ppm, fee_fixed, p95_ms, security in lanes
        ),
        orders=tuple(_order(view, step, number) for number in range(step % 3)),
        duties=tuple(_duty(view, step, number) for number in range(6)),
    )  # fmt: skip


def _order(view: MarketView, step: int, number: int) -> Order:
    name = f"{step // 5}/{number}".encode()
    asked_amount = (5_000 + 100 * number) * USD
    return Order(
        order=hashlib.blake2b(name, digest_size=32).digest(),
        origin=OTHER_CHAIN,
        destination=CHAIN,
        settler=b"\x0c" * 20,
        given=USDC,
        given_amount=Wide(asked_amount + asked_amount // 100),
        asked=USDC,
        asked_amount=Wide(asked_amount),
        deadline_ms=view.now_ms + 60_000,
    )


def _duty(view: MarketView, step: int, number: int) -> Duty:
    """Return a held duty (0), its like in renewal (1), or one of four in auction.

    Two of those are equal (2, 3), one is paid in a vault's shares (4), and one loan is unread (5).
    """
    is_read = number != 5
    return Duty(
        hashlib.blake2b(b"duty %d" % number, digest_size=32).digest(), CHAIN, USDC, OTHER_CHAIN,
        budget=Wide(40_000 * USD), debt=Wide(100_000 * USD * is_read),
        health_ppm=(1_400_000 - 8_400 * step) * is_read, below_ppm=1_120_000, target_ppm=1_250_000,
        minimum=Wide(1_000 * USD), fee_ppm=3_000, premium=6 * USD, penalty=500 * USD,
        start_ms=view.now_ms + 20_000, end_ms=view.now_ms + 86_420_000, auctioned=number > 0,
        held=number < 2, vault=b"\x0e" * 20 if number == 4 else b"",
        collateral=ETH if is_read else b"",
    )  # fmt: skip
