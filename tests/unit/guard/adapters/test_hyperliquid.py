"""The guard's reads of Hyperliquid: approvals, forced fills, and the pace of ledger look-ups."""

from contextlib import closing
from types import SimpleNamespace

import pytest
import trio

from keeper.common.storage.store import Store
from keeper.guard.adapters.hyperliquid import HyperliquidVenue
from keeper.guard.adapters.hyperliquid_agents import MISSING_APPROVAL_S, check_approval
from keeper.guard.adapters.hyperliquid_outcomes import HyperliquidOutcomes
from keeper.guard.adapters.hyperliquid_users import HyperliquidUsers
from keeper.guard.margin.store import MarginStore
from keeper.guard.margin.venue import with_action
from keeper.guard.rescue import Rescue, RescueMethod
from tests.support.exchanges.hyperliquid import EPOCH, Wire, now
from tests.support.guard import pairs as guard_pairs
from tests.support.guard.pairs import KEEPER, SHORT, PairEnv

USER, AGENT = "0x" + "22" * 20, "0x" + "33" * 20
DAY_MS = 86_400_000


@pytest.fixture
def wire():
    return Wire()


@pytest.fixture
def store():
    with closing(Store(":memory:")) as database:
        yield MarginStore(database)


@pytest.fixture
def users(wire, store):
    return HyperliquidUsers(wire.client(), "hyperliquid", now, store, "")


@pytest.mark.parametrize(
    ("days", "text", "remedy", "fatal"),
    [
        (8, "approved until 2027-01-23", "", False),
        (6, "approved until 2027-01-21", "approve --renew", False),
        (0, "has expired", "approve --renew", True),
    ],
)
async def test_an_approval_is_renewed_in_its_last_week(users, days, text, remedy, fatal):
    async def cached(*_, **__):
        return [{"address": AGENT, "validUntil": EPOCH * 1000 + days * DAY_MS}]

    users.cached, users.now_ms = cached, lambda: EPOCH * 1000
    check = await check_approval(users, USER, AGENT, "approve", needed=True)
    assert check.text.endswith(text)
    assert (check.remedy, check.fatal) == (remedy, fatal)


@pytest.mark.parametrize("others", [0, 2])
async def test_missing_approvals_are_checked_less_often_the_more_there_are(users, others):
    ages = []

    async def cached(_kind, max_age_s, *_, **__):
        ages.append(max_age_s)
        return []

    users.cached, users.unapproved = cached, {USER, *range(others)}
    assert (await check_approval(users, USER, AGENT, "approve", needed=False)).fatal
    assert ages[-1] == MISSING_APPROVAL_S * (others + 1)


async def test_the_venues_time_advances_between_readings(autojump_clock, users):
    await users.load_markets()
    await users.read(USER, "default", [""])
    await trio.sleep(1_500)
    assert users.now_ms() - users.time_ms == pytest.approx(1_500_000, abs=1)


@pytest.mark.parametrize(("headroom", "asked"), [(True, 3), (False, 1)])
async def test_without_headroom_a_ledger_is_read_every_ten_seconds(
    autojump_clock, users, headroom, asked
):
    requests = []

    async def info(kind, **_):
        requests.append(kind)
        return []

    client = SimpleNamespace(info=info, has_headroom=lambda kind: headroom)
    outcomes = HyperliquidOutcomes(client, users, now)
    request = {"action": {"type": "sendAsset"}, "nonce": EPOCH * 1000}
    draft = Rescue(b"id", b"account", RescueMethod.REPAY, 1, 0, "", EPOCH, 3)
    rescue = with_action(draft, {"user": USER, "since_ms": 0, "request": request})
    for expected in (asked, asked + (3 if headroom else 1)):
        for _ in range(3):
            await outcomes.request_progress(rescue, None)
            await trio.sleep(4)
        assert len(requests) == expected


@pytest.mark.parametrize(
    ("headroom", "needed", "expected"),
    [(True, False, [1, 1, 2]), (False, True, [1, 1, 1]), (False, False, [None] * 3)],
)
async def test_without_headroom_only_a_missing_and_needed_answer_is_requested(
    autojump_clock, store, headroom, needed, expected
):
    requests = []

    async def info(kind):
        requests.append(kind)
        return len(requests)

    client = SimpleNamespace(info=info, has_headroom=lambda kind: headroom)
    users = HyperliquidUsers(client, "hyperliquid", now, store, "")
    for answer in expected:
        assert await users.cached("meta", 60, needed=needed) == answer
        await trio.sleep(40)


async def test_accounts_are_still_read_when_the_keepers_own_balance_is_not(autojump_clock):
    env = PairEnv()
    with closing(env.store.database):
        await env.open_pair(reserve=20_000)
        account, venue = env.guard(SHORT), HyperliquidVenue(env.context(), env.wire.client())
        await venue.agent(b"")
        env.wire.lose = lambda _, body: "request" if body.get("user") == KEEPER else ""
        reading = await venue.read_accounts([account], urgent=False)
    sources = reading.accounts[account.key].sources
    causes = [source.unusable for source in sources if source.id.startswith("send")]
    assert len(causes) == 2
    assert all(cause.startswith("its balance cannot be read: ") for cause in causes)


@pytest.mark.slow
@pytest.mark.parametrize("step_s", [0, -600, 600])
async def test_a_withdrawn_reserve_is_noticed_whatever_the_clock_does(
    autojump_clock, monkeypatch, step_s
):
    error_s = -step_s
    monkeypatch.setattr(guard_pairs, "now", lambda: now() + error_s)
    env = PairEnv()
    env.exchange.deposit(SHORT, 20_000)
    env.exchange.open(SHORT, "ETH", -50)
    env.exchange.deposit(KEEPER, 50_000)
    key = env.guard(SHORT).key
    with closing(env.store.database):
        async with env.running() as guard:
            await trio.sleep(30)
            assert guard.status_of(key).protection.state == "protected"
            error_s = 0
            env.exchange.deposit(KEEPER, -50_000)
            await trio.sleep(36)
            assert guard.status_of(key).protection.state == "unprotected"
