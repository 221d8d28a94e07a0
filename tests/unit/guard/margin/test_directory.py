from decimal import Decimal
from importlib.metadata import EntryPoint
from types import SimpleNamespace

import pytest
import trio

from keeper.guard.doctor import _key_findings
from keeper.guard.margin import directory
from keeper.guard.margin.venue import MarginVenue
from keeper.guard.port import AccountReading, VenueReading
from keeper.node.doctor.finding import Grade
from keeper.venues.margin_account import MarginAccount, MarginHolding
from tests.support.guard.pairs import SHORT, PairEnv, alerts


class WatchOnly(MarginVenue):
    async def account_names(self, owner):
        return ["cross"]

    async def read_accounts(self, accounts, *, urgent):
        holding = MarginHolding("ETH", "ETH", Decimal(-1), Decimal(2_000))
        state = self.observe(MarginAccount(self.name, "cross", (holding,), Decimal(60)))
        return VenueReading({account.key: AccountReading(state, ()) for account in accounts})


@pytest.fixture
def env():
    pair_env = PairEnv()
    yield pair_env
    pair_env.store.database.close()


def venues_of(env, **exchanges):
    config = SimpleNamespace(exchanges=exchanges, venues={}, home=env.home, password=str)
    context = env.context()
    return directory.AllVenues(config, context.evm, env.margin, live=True, clock=context.clock)


async def test_a_plug_in_is_guarded_through_its_entry_point(autojump_clock, env, monkeypatch):
    monkeypatch.setattr(directory, "entry_points", lambda group: [EntryPoint("mine", "x:y", group)])
    monkeypatch.setattr(directory, "kinds", directory.kinds.__wrapped__)
    monkeypatch.setattr(EntryPoint, "load", lambda _: WatchOnly)
    venue = venues_of(env).for_account(env.guard(SHORT, "mine"))
    async with env.running(venue=venue) as guard:
        await trio.sleep(1)
        assert alerts(guard) == {"funds"}


@pytest.mark.parametrize(
    ("name", "section", "message"),
    [
        ("hyperliquid", {"tesnet": True}, r"\[exchanges.hyperliquid\]: unknown key .tesnet."),
        ("binance", {}, "api_key_file is missing"),
        ("other", {}, "the kind must be one of binance, bybit"),
        ("gmx@arbitrum", {}, r"needs \[chains.42161\]"),
        (
            "hyperliquid",
            {"move_profit": {"daily_limit": 1, "destinations": {"okx": "0x12"}}},
            "move_profit",
        ),
    ],
)
def test_a_faulty_section_gets_one_message(env, name, section, message):
    with pytest.raises(ValueError, match=message):
        venues_of(env, **{name: section}).exchange(name)


@pytest.mark.parametrize(
    ("days", "grade"), [(90, Grade.OK), (3, Grade.WARNING), (-1, Grade.FAILURE)]
)
async def test_doctor_warns_before_an_approval_ends(autojump_clock, env, days, grade):
    account, venues = env.guard(SHORT), venues_of(env)
    await env.approve(SHORT, days=days)
    async with env.running() as guard:
        venues.exchanges["hyperliquid"] = guard.venues.for_account(account)
        (finding,) = await _key_findings(SimpleNamespace(venues=venues, accounts=[account]))
    assert finding.grade is grade
