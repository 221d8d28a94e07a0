"""Nobody falls below one by prices unseen, and hardly anybody is asked for in vain."""

import random

from keeper.common.units import PPM
from keeper.venues.aave_v3.calls import Used, UserStanding
from keeper.venues.aave_v3.health_bounds import HealthBounds
from tests.support.crowd import Crowd, user_of

PLACES = [0, 3, 7, 11]
PRICES = dict(zip(PLACES, (2_000 * 10**8, 10**8, 60_000 * 10**8, 25 * 10**8), strict=True))


class Person:
    """Amounts by reserve, and what the pool says of them."""

    def __init__(self, chance: random.Random) -> None:
        self.held = {place: chance.randrange(1, 100) for place in chance.sample(PLACES, 2)}
        self.owes = {place: chance.randrange(1, 100) for place in chance.sample(PLACES, 1)}
        self.owes_part = chance.uniform(0.3, 0.83)
        worth = sum(PRICES[place] * size for place, size in self.held.items())
        owed = sum(PRICES[place] * size for place, size in self.owes.items())
        self.scale = self.owes_part * worth / owed

    def standing(self, prices: dict[int, int]) -> UserStanding:
        held = sum(prices[place] * size for place, size in self.held.items())
        owed = int(sum(prices[place] * size for place, size in self.owes.items()) * self.scale)
        return UserStanding(held, owed, held * 83 * PPM // 100 // owed)

    @property
    def used(self) -> Used:
        return Used(sum(1 << place for place in self.owes), sum(1 << place for place in self.held))


def test_whoever_falls_by_prices_is_asked_for() -> None:
    chance = random.Random(5)
    everybody = {number.to_bytes(20, "big"): Person(chance) for number in range(3_000)}
    falls = HealthBounds(PLACES)
    for first in range(0, 3_000, 500):  # seen at different times and prices
        prices = {place: int(one * chance.uniform(0.97, 1.03)) for place, one in PRICES.items()}
        part = dict(list(everybody.items())[first : first + 500])
        stands = {user: one.standing(prices) for user, one in part.items()}
        falls.note(stands, {user: one.used for user, one in part.items()}, prices)
        assert not falls.fallen(prices, 3_000) or first, "prices did not move"
    above = {user for user, one in everybody.items() if falls._health[falls._rows[user]] >= 1}
    crash = {place: one * (70 if place in (0, 11) else 100) // 100 for place, one in PRICES.items()}
    ill = {user for user in above if everybody[user].standing(crash).health_ppm < PPM}
    largest = falls.fallen(crash, 10)
    asked = falls.fallen(crash, 3_000)
    assert len(ill) > 200
    assert ill <= set(asked)
    assert len(asked) < 2 * len(ill), "most who are asked for did fall"
    owed = [everybody[user].standing(PRICES).owed for user in largest]
    assert min(owed) > sorted(everybody[user].standing(PRICES).owed for user in asked)[-50]
    stands = {user: everybody[user].standing(crash) for user in asked}
    falls.note(stands, {}, crash)
    assert not falls.fallen(crash, 3_000), "each is asked for once"
    assert all(falls.near(user) for user in ill)


def test_forgotten_dust_is_not_asked_for_again() -> None:
    falls, dust = HealthBounds([0, 3]), [number.to_bytes(20, "big") for number in range(2_000)]
    used, now = Used(1 << 3, 1), {0: 2_000, 3: 1}
    falls.note(dict.fromkeys(dust, UserStanding(10, 10, 830_000)), dict.fromkeys(dust, used), now)
    assert falls.fallen({0: 1_000, 3: 1}, 10) == []


async def test_a_borrower_who_falls_is_looked_at_in_that_block() -> None:
    """From well above 1.2 to below one at once, far from his turn, among a tail of dust."""
    people = [(990_000, 10**6)] * 500 + [(1_300_000, 10**12)] * 20 + [(1_900_000, 10**13)] * 2_000
    crowd = Crowd(people)
    fallers = {user_of(number) for number in range(500, 520)}
    while len(crowd.venue._reader._falls._users) < len(people):
        await crowd.block()
    while fallers & crowd.asked:
        await crowd.block()
    made = crowd.calls_made
    await crowd.block()
    usual = crowd.calls_made - made
    crowd.fallen_ppm = 750_000
    await crowd.block()
    assert fallers <= crowd.asked
    assert fallers < {one.user for one in crowd.venue.near}
    assert crowd.calls_made - made < 3 * usual
    await crowd.block()
    assert fallers <= crowd.asked, "and from then on always"
