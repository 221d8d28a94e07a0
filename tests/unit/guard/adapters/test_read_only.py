"""An account on Lighter under the whole guard service."""

import json
import time
from dataclasses import replace
from email.utils import formatdate

import pytest
import trio
from msgspec import structs

from keeper.guard.adapters.read_only import LighterVenue
from keeper.guard.dashboard.alerts import AccountConditions
from keeper.node.monitoring.conditions import alerts_of
from keeper.web.transport import HttpResponse
from tests.support.exchanges.hyperliquid import now
from tests.support.guard.pairs import SHORT, PairEnv, alerts
from tests.support.servers.transport import path_of, replace_transport


class Lighter(PairEnv):
    """A short of $20,000. `faults` replaces fields of the answers by path."""

    def __init__(self):
        super().__init__()
        self.equity, self.faults, self.requests = 8_000, {}, 0
        self.account = self.guard(SHORT, "lighter")

    async def transport(self, request):
        await trio.sleep(0.1)
        self.requests += 1
        position = {
            "market_id": 0, "symbol": "ETH", "sign": -1, "position": "10", "margin_mode": 0,
            "position_value": "20000", "liquidation_price": (2_000 + self.equity / 10) / 1.012,
        }  # fmt: skip
        row = {"index": 7, "account_type": 0, "cross_asset_value": self.equity}
        answer = {
            "code": 200,
            "accounts": [row | {"positions": [position]}],
            "order_book_details": [{"market_id": 0, "maintenance_margin_fraction": 120}],
        }
        date = {"date": formatdate(now(), usegmt=True)}
        response = HttpResponse(200, date, json.dumps(answer).encode(), "stand-in")
        return replace(response, **self.faults.get(path_of(request).rpartition("/")[2], {}))

    def watching(self):
        context = replace(self.context(name="lighter"), section={})
        return self.running(venue=LighterVenue(context))


@pytest.fixture
def env(monkeypatch):
    made = Lighter()
    replace_transport(monkeypatch, made.transport)
    yield made
    made.store.database.close()


async def test_only_a_danger_fails_the_readiness(autojump_clock, env):
    async with env.watching() as guard:
        for env.equity, is_failing in ((8_000, False), (600, True)):
            await trio.sleep(12)
            assert guard.status_of(env.account.key).protection.is_failing == is_failing


@pytest.mark.slow
@pytest.mark.parametrize(
    "fault",
    ["repeated", "not found", "no accounts", "no rows", "rate limit", "rate limit until a date"],
)
async def test_a_doubtful_answer_is_no_reading(autojump_clock, env, fault):
    row = {"index": 7, "account_type": 0, "cross_asset_value": "8000", "positions": []}
    row["cross_maintenance_margin_requirement"] = "240"
    async with env.watching() as guard:
        await trio.sleep(1)
        env.faults["account"] = {
            "repeated": {"headers": {"date": formatdate(now(), usegmt=True)}},
            "not found": {"body": b'{"code": 21100}'},
            "no accounts": {"body": b'{"code": 200, "accounts": []}'},
            "no rows": {"body": json.dumps({"code": 200, "accounts": [row]}).encode()},
            "rate limit": {"status": 429, "headers": {"retry-after": "60"}, "body": b""},
            "rate limit until a date": {
                "status": 429,
                "headers": {"retry-after": formatdate(time.time() + 3_000, usegmt=True)},
                "body": b"",
            },
        }[fault]
        before = env.requests
        await trio.sleep(25)
        assert alerts(guard) == {"unread"}
        assert (env.requests == before + 1) == fault.startswith("rate limit")


async def test_a_missing_sub_account_is_unread_and_a_closed_position_is_not(autojump_clock, env):
    accounts = [env.guard(SHORT, f"lighter/{name}") for name in ("8:cross", "8:ETH", "BTC")]
    async with env.watching() as guard:
        await trio.sleep(1)
        assert [guard.status_of(each.key).error for each in (*accounts, env.account)] == [
            "lighter does not list the account 8:cross",
            "lighter does not list the account 8:ETH",
            "",
            "",
        ]


async def test_a_danger_shows_without_the_list_of_markets(autojump_clock, env):
    env.equity, env.faults["orderBookDetails"] = 600, {"status": 503, "body": b""}
    async with env.watching() as guard:
        await trio.sleep(1)
        assert alerts(guard) == {"floor"}


async def test_each_account_of_one_owner_has_its_own_alert(autojump_clock, env):
    env.equity = 600
    async with env.watching() as guard:
        await trio.sleep(1)
        (status,) = guard.statuses()
    other = replace(status, account=structs.replace(status.account, venue="gmx@arbitrum"))
    raised = AccountConditions().step(0, [status, other], "", live=True)
    assert [alert.key for alert in alerts_of(raised)] == [
        "floor 0x2222…2222 at lighter",
        "floor 0x2222…2222 at gmx@arbitrum",
    ]
