"""The policy API's sizing and leg packing match the node's own implementations."""

from hypothesis import given
from hypothesis import strategies as st

from keeper.common.formulas.liquidation_size import close_to_target
from keeper.common.hashing import keccak
from keeper.common.legs import Leg as FloorLeg
from keeper.common.legs import LegKind, legs_hash
from keeper.common.plan import StepKind
from keeper.common.units import PPM, ChainId, ceil_div
from policies import api
from policies.lib import sizing

MONEY = st.integers(0, 10**15)
RATE = st.integers(1, 300_000)


def repay_to_target(
    debt: int, collateral: int, threshold_ppm: int, bonus: int, target_ppm: int
) -> int | None:
    """Return the smallest repayment that reaches the target, or None if repaying cannot help.

    This is an independent reference implementation.

    Args:
        debt: µUSD at the mark price.
        collateral: µUSD at the mark price.
        threshold_ppm: The collateral's liquidation threshold (LT).
        bonus: The liquidation bonus in ppm.
        target_ppm: The target health factor.
    """
    factor = threshold_ppm * (PPM + bonus)  # k in 10^-12
    if collateral * threshold_ppm * PPM <= factor * debt:  # health ≤ k: repaying does not help
        return None
    if collateral * threshold_ppm >= target_ppm * debt:
        return 0
    missing = (target_ppm * debt - threshold_ppm * collateral) * PPM
    return ceil_div(missing, target_ppm * PPM - factor)


@given(MONEY, MONEY, st.integers(1, 990_000), RATE, st.integers(PPM, 2 * PPM))
def test_repayment_sizes_match_the_nodes(
    debt: int, collateral: int, lt: int, bonus: int, target: int
) -> None:
    actual = sizing.min_repay(debt, collateral * lt, lt, bonus, target)
    reference = repay_to_target(debt, collateral, lt, bonus, target)
    if reference is None or target * PPM <= lt * (PPM + bonus):
        assert actual == debt
    else:
        assert actual == min(debt, reference)


@given(st.integers(-(10**15), 10**15), MONEY, MONEY, RATE, RATE, st.integers(PPM, 2 * PPM))
def test_close_sizes_match_the_nodes(
    equity: int, requirement: int, notional: int, margin: int, bonus: int, target: int
) -> None:
    actual = sizing.min_close(equity, requirement, notional, margin, bonus, target)
    reference = close_to_target(equity, requirement, margin, bonus, target)
    assert actual == (notional if reference is None else min(notional, reference))


POINTS = st.lists(
    st.tuples(st.integers(1, 10**20), st.integers(0, 200_000)), min_size=1, max_size=6
).map(lambda raw: list(zip(sorted({a for a, _ in raw}), sorted(b for _, b in raw), strict=False)))


@given(POINTS, st.integers(0, 200_000))
def test_the_largest_sale_respects_the_price_impact_limit(
    points: list[tuple[int, int]], limit: int
) -> None:
    size = sizing.largest_within(points, limit)
    impact = sizing.impact_ppm(points, size)
    assert impact is not None
    assert impact <= limit + 1 or size == 0


@given(
    st.integers(0, 10**20), st.integers(0, 10**20), st.integers(0, 10**19), st.integers(0, 10**20)
)
def test_no_dust_is_left(size: int, held: int, least: int, allowed: int) -> None:
    rounded = sizing.whole_if_dust(min(size, allowed), held, least, allowed)
    assert 0 <= rounded <= min(held, allowed)
    assert held - rounded == 0 or held - rounded >= least or rounded in (0, allowed)


LEGS = st.builds(
    FloorLeg,
    st.integers(0, 2**64 - 1).map(ChainId),
    st.binary(min_size=20, max_size=20),
    st.binary(min_size=32, max_size=32),
    st.sampled_from(LegKind),
    st.integers(-(2**127), 2**127 - 1),
    st.integers(-(2**127), 2**127 - 1),
    st.integers(-(2**127), 2**127 - 1),
)


@given(st.lists(LEGS, max_size=5, unique_by=lambda leg: leg.key))
def test_packed_legs_match_the_legs_hash(legs: list[FloorLeg]) -> None:
    packed = api.pack_legs(
        [
            api.Leg(leg.chain, leg.venue, leg.market, leg.kind, leg.size, leg.quote, leg.funding)
            for leg in legs
        ]
    )
    assert keccak(packed) == legs_hash(legs)
    back = api.legs_of(api.Account(b"", 0, 0, 0, 0, 0, packed))
    assert [(leg.chain, leg.size, leg.quote) for leg in back] == [
        (leg.chain, leg.size, leg.quote) for leg in sorted(legs, key=lambda leg: leg.key)
    ]


def test_step_names_match_the_nodes_step_kinds() -> None:
    assert set(api.StepName.__args__) == {kind.value for kind in StepKind}  # type: ignore[attr-defined]  # Literal's arguments


@given(st.integers(-(2**127), 2**127 - 1))
def test_wide_integers_round_trip(value: int) -> None:
    act = api.Act(b"t", 1, api.Wide(value), 1, "why")
    assert api.decoder(api.Decision)(api.encoder().encode(act)) == act
