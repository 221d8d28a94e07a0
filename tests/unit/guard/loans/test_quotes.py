"""A route with funds is renewed without an RPC call, and only a check can make it worse."""

from dataclasses import replace

import pytest

from keeper.bridges.cctp.fees import FastAllowance
from keeper.bridges.port import BridgeRead
from keeper.bridges.quotes import RouteQuote
from keeper.bridges.services import ServiceQuote
from keeper.chain.port import Call
from tests.support.guard.loan_sources import SourceEnv
from tests.support.guard.memory_chains import AWAY, BRIDGE, KEEPER, TERMS, USDC, MemoryBridge

PAUSED = Call(BRIDGE, b"paused")


class ServedBridge(MemoryBridge):
    """Its contract can be paused, and its service is slow or dead at some seconds."""

    def __init__(self):
        self.now, self.slow, self.dead, self.asked = 0, (), (), []

    def quote_reads(self, crossing):
        return (BridgeRead(AWAY, PAUSED),)

    def quoted(self, crossing, answers):
        return replace(TERMS, fault="paused" * any(answers[0]))

    async def service_quote(self, crossing, amount, terms, fetch):
        self.asked.append(self.now)
        fault = terms.fault or "dead" * (self.now in self.dead)
        return ServiceQuote(replace(terms, fault=fault), 1_140 if self.now in self.slow else 20)


async def follow(monkeypatch, bridge, funds=1, paused=()):
    """Return the seconds of the checks, and those at which the route is slow or unusable."""
    env, checks, worse = SourceEnv([bridge]), [], []
    (route,) = env.routes.routes

    async def check_routes(*_, **__):
        checks.append(bridge.now)
        terms = bridge.quoted(route.crossing, [bytes([bridge.now in paused])])
        offer = await bridge.service_quote(route.crossing, 0, terms, None)
        return [
            RouteQuote(
                bridge, route.crossing, KEEPER, offer.terms, offer.seconds, warning=offer.warning
            )
        ]

    monkeypatch.setattr("keeper.guard.loans.quotes.check_routes", check_routes)
    env.routes.keep_checked(route)
    for bridge.now in range(130):
        env.clock.elapsed_s, views = bridge.now, {PAUSED: bytes([bridge.now in paused])}
        env.hold(AWAY, tokens={USDC: funds}, read_at=0, liquidity=views)
        await env.routes.refresh()
        await env.routes.renew()
        if route.quote.reason or route.quote.seconds > 20:
            worse.append(bridge.now)
    return checks, worse


@pytest.mark.parametrize(("funds", "asked"), [(1, [0, 30, 60, 90, 120]), (0, [0])])
async def test_only_a_route_with_funds_is_renewed(monkeypatch, funds, asked):
    assert await follow(monkeypatch, bridge := ServedBridge(), funds) == ([0], [])
    assert bridge.asked == asked


@pytest.mark.parametrize("outage", ["slow", "dead", "paused"])
@pytest.mark.parametrize(("seconds", "first"), [(range(5, 130), [40]), (range(25, 35), [])])
async def test_a_check_confirms_an_outage_or_ignores_a_brief_one(
    monkeypatch, outage, seconds, first
):
    bridge = ServedBridge()
    setattr(bridge, outage, seconds)
    checks, worse = await follow(monkeypatch, bridge, paused=getattr(bridge, "paused", ()))
    assert (checks[:2], worse[:1]) == ([0, 40], first)


async def test_a_slow_route_becomes_fast_again_without_a_check(monkeypatch):
    bridge = ServedBridge()
    bridge.slow = range(5, 80)
    assert await follow(monkeypatch, bridge) == ([0, 40], list(range(40, 100)))


@pytest.mark.parametrize("checked_every_s", [10, 30, 1_800])
@pytest.mark.parametrize(("seconds", "first"), [(range(25, 130), [70]), (range(25, 65), [])])
async def test_an_allowance_that_is_briefly_unknown_raises_no_trigger(
    monkeypatch, seconds, first, checked_every_s
):
    monkeypatch.setattr("keeper.guard.loans.quotes.ROUTE_IDLE_S", checked_every_s)

    class Failing(ServedBridge):
        async def service_quote(self, crossing, amount, terms, fetch):
            allowance = FastAllowance(10**12, error="HTTP 503" * (self.now in seconds))
            return allowance.quote(1, terms, fast_s=20, standard_s=1_140)

    _, worse = await follow(monkeypatch, Failing())
    assert worse[:1] == first
