"""The whole guard against the stand-in exchanges, on trio's clock and without sockets."""

import json
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import patch

import trio

from keeper.chain.gas_estimates import GasEstimates
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import PPM, USD
from keeper.devnet.exchanges.ledger import KEY_FILE, StandInAccount
from keeper.guard.adapters.exchange import ExchangeVenue
from keeper.guard.adapters.hyperliquid import HyperliquidVenue
from keeper.guard.dashboard.alerts import AccountConditions
from keeper.guard.loans.directory import LendingVenues
from keeper.guard.margin.delta_advice import sold_size
from keeper.guard.margin.group_status import GroupStatus
from keeper.guard.margin.groups import GroupLeg, HedgeGroup
from keeper.guard.margin.store import MarginStore
from keeper.guard.margin.venue import VenueContext
from keeper.guard.port import GuardedVenue
from keeper.guard.rescue import AUTO, GuardedAccount, GuardSettings, Rescue
from keeper.guard.service import Guard
from keeper.guard.store import GuardStore
from keeper.node.monitoring.conditions import alerts_of
from keeper.settings.keys import address_of
from keeper.transactions.request import Mode, SenderRole
from keeper.transactions.reservations import Reservations
from keeper.transactions.signing.key_derivation import role_address
from keeper.web.transport import HttpRequest, HttpResponse, Transport
from tests.support.exchanges.hyperliquid import LATENCY_S, Wire, now
from tests.support.manual_clock import TrioClock

OPERATOR, LONG_KEY = b"\x07" * 32, b"\x08" * 32
FUNDS = role_address(OPERATOR, SenderRole.SETTLEMENT)
KEEPER, LONG, SHORT = "0x" + FUNDS.hex(), "0x" + address_of(LONG_KEY).hex(), "0x" + "22" * 20


def wire_to(exchange: StandInAccount) -> Transport:
    async def send(request: HttpRequest) -> HttpResponse:
        await trio.sleep(LATENCY_S)
        status, fields, answer = exchange.handle(
            request.method, request.target, request.headers, request.body
        )
        return HttpResponse(status, fields, json.dumps(answer).encode(), "stand-in")

    return send


class Venues:
    funding_address = KEEPER

    def __init__(self, default: GuardedVenue, others: Mapping[str, GuardedVenue]) -> None:
        self.default, self.others = default, others

    def for_account(self, account: GuardedAccount) -> GuardedVenue:
        return self.others.get(account.venue.partition("/")[0], self.default)

    def for_rescue(self, rescue: Rescue) -> GuardedVenue:
        return self.others.get(rescue.venue, self.default)

    async def refresh(self) -> None:
        pass

    async def run(self, wake: object) -> None:
        pass


class _KeptOpen(GuardStore):
    def close(self) -> None:
        """The database outlives each run of the guard, as a file does."""


async def _at_once(write: Any) -> None:
    await trio.lowlevel.checkpoint()
    write()


async def _inline(work: Callable[..., Any], *arguments: Any, **_: Any) -> Any:
    await trio.lowlevel.checkpoint()
    return work(*arguments)


class PairEnv:
    """A trader's accounts and a keeper's database. Each `running` is a new process."""

    def __init__(self) -> None:
        self.wire, self.store = Wire(), _KeptOpen(Store(":memory:"))
        self.exchange, self.margin = self.wire.exchange, MarginStore(self.store.database)
        self.section: Mapping[str, Any] = {"testnet": True}
        self.home = Path()
        self.others: list[StandInAccount] = []
        self.guard_clock = TrioClock()

    def exchange_venue(
        self, exchange: StandInAccount, *, live: bool = True, **more: object
    ) -> ExchangeVenue:
        """Open a stand-in as a new process would. This needs ccxt, and a folder as `home`."""
        (self.home / "key.toml").write_text(KEY_FILE)
        (self.home / "key.toml").chmod(0o600)
        section = {"kind": exchange.kind, "api_key_file": "key.toml", **more}
        context = replace(self.context(live=live, name=exchange.kind), section=section)
        return ExchangeVenue(context, wire_to(exchange))

    def set_mark(self, coin: str, price: Decimal | int) -> None:
        self.exchange.set_mark(coin, price)
        for exchange in self.others:
            exchange.set_mark(coin, price)

    def context(self, *, live: bool = True, name: str = "hyperliquid") -> VenueContext:
        executor = cast(Any, SimpleNamespace(gas=GasEstimates(), reservations=Reservations()))
        evm = LendingVenues({}, cast(Any, None), (), executor, FUNDS, self.store, clock=TrioClock())
        return VenueContext(
            name, self.section, self.home, live, self.margin, evm, lambda: OPERATOR, lambda: "", now
        )

    def confirm_sale(self, status: GroupStatus) -> None:
        """Do what `keeper guard confirm` does, and let the guard notice a command's write."""
        self.margin.confirm_sale(status.group, sold_size(status))
        self.store.save_account(self.store.guarded_accounts()[0])

    def guard(self, user: str, venue: str = "hyperliquid", limit: int = 100_000) -> GuardedAccount:
        account = GuardedAccount(
            bytes.fromhex(user[2:]), venue, GuardSettings(PPM, AUTO, limit * USD)
        )
        self.store.save_account(account)
        return account

    async def approve(self, user: str, master: str = "", days: float = 90) -> None:
        salt = bytes.fromhex(user[2:])
        self.margin.set_agent("hyperliquid", user, master or user, salt)
        agent = await HyperliquidVenue(self.context(), self.wire.client()).agent(salt)
        self.exchange.agents[agent.address] = (
            master or user,
            "",
            int((now() + days * 86_400) * 1000),
        )

    async def open_pair(self, reserve: int = 0, max_reduce_ppm: int = PPM) -> None:
        """Open 50 ETH at $2,000 in each leg, at 10 times leverage."""
        legs = []
        self.exchange.deposit(KEEPER, reserve)
        for user, size in ((LONG, 50), (SHORT, -50)):
            self.exchange.deposit(user, 10_000)
            self.exchange.open(user, "ETH", size)
            await self.approve(user)
            legs.append(GroupLeg(self.guard(user).key, "hyperliquid", Decimal(size)))
        self.margin.replace_groups(
            [HedgeGroup(b"p", "ETH", (legs[0], legs[1]), 500 * USD, max_reduce_ppm)], ()
        )

    def size(self, user: str) -> Decimal:
        position = self.exchange.traders[user].positions.get("ETH")
        return position.size if position else Decimal(0)

    def sent(self, kind: str) -> list[Mapping[str, Any]]:
        return [action for action in self.exchange.executed if action["type"] == kind]

    @asynccontextmanager
    async def running(
        self, mode: Mode = Mode.LIVE, venue: GuardedVenue | None = None
    ) -> AsyncIterator[Guard]:
        if venue is None:
            venue = HyperliquidVenue(self.context(live=mode is Mode.LIVE), self.wire.client())
            with patch("trio.to_thread.run_sync", _inline):  # the clock jumps while a thread works
                await venue.agent(b"")
        others = {
            other.kind: self.exchange_venue(other, live=mode is Mode.LIVE) for other in self.others
        }
        guard = Guard(
            self.store,
            Venues(venue, others),
            mode,
            Metrics(),
            clock=self.guard_clock,
            blocking=_at_once,
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(guard.run)
            yield guard
            nursery.cancel_scope.cancel()

    async def drift(self, start: int, end: int, seconds: float = 9) -> None:
        """Move the mark price in steps of $10."""
        for price in range(start, end + (1 if end > start else -1), 10 if end > start else -10):
            self.set_mark("ETH", price)
            await trio.sleep(seconds)


def alerts(guard: Guard) -> set[str]:
    raised = AccountConditions().step(0, guard.statuses(), KEEPER, live=guard.live)
    return {alert.kind for alert in alerts_of(raised)}
