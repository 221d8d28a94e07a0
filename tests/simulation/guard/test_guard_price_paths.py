"""A guarded position in random price crashes. `scripts/bench guard` runs a hundred of them."""

import random

from keeper.common.units import USD
from keeper.guard.rescue import RescueMethod
from tests.support.guard.chains import GUARD_SETTINGS
from tests.support.guard.price_paths import draw, play, shares


def test_no_position_is_lost_that_available_funds_and_routes_could_save() -> None:
    rng = random.Random(7)
    counts = shares([draw(rng) for _ in range(8)], GUARD_SETTINGS)
    assert counts["savable"] >= 6
    assert counts["lost_though_savable"] == counts["lost_after_late_transfer"]
    assert counts["unguarded_lost"] >= 6, "the control: without a guard most of them are lost"


def test_the_guard_stays_within_its_spending_limit() -> None:
    rng = random.Random(3)
    settings = type(GUARD_SETTINGS)(
        GUARD_SETTINGS.floor_ppm, GUARD_SETTINGS.target_ppm, 1_000 * USD
    )
    for _ in range(3):
        ended = play(draw(rng), settings)
        assert 0 < ended.moved[RescueMethod.REPAY].amount <= 1_000 * USD
        assert ended.moved[RescueMethod.TRANSFER].amount <= 1_000 * USD
