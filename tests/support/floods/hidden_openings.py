"""An owner tries to keep a long and a short unfilled until it knows which one wins.

The contracts are real. Credits and small positions are written into the venue's storage.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import count
from typing import Any

import trio
import trio.testing

from keeper.chain.index.audit import PERPS_HOLDINGS
from keeper.chain.index.observation import SeenPrice
from keeper.chain.port import BlockRef, Log, Simulation
from keeper.chain.storage import vyper_slot
from keeper.common.units import PPM
from keeper.contracts import encode_call
from keeper.contracts.triggers import Side, Trigger, fire_call, order_call, set_call
from keeper.network.deploy.creation import Arguments, Delays, NewMarket
from keeper.network.duties.due_calls.call import first_for
from keeper.transactions.request import Status, TaskOutcome
from tests.support.campaign.economy import LARGE
from tests.support.campaign.quoted_economy import QuotedEconomy
from tests.support.chains.due_calls import StubChain, run_member
from tests.support.contracts import E8, ETH_USD, USD, Reverted, account_id

SIDE_USD, MOVE = 2_000_000, 0.01
"""The value of the longs and that of the shorts, and the rise of ether while they wait."""
PAIRS, SMALL_OPENINGS, SMALL_CLOSES, DECOYS = 100, 620, 760, 14
DECOY_WAVES_S, CREDIT_S, DELAY_S = (24, 50, 76, 102), 124, 30


@dataclass
class _Venue(StubChain):
    """The members' view of the venue's chain. Their transactions are mined at once."""

    env: Any = None

    def transact(self, data: bytes, sender: str = "owner") -> None:
        _, logs = self.env.send(self.env.at["Perps"], data, self.env.actor(sender))
        for address, topics, words in logs:
            self.add_block(address, topics, words)

    def add_block(self, address: bytes, topics: Sequence[bytes], data: bytes) -> None:
        block: Any = Log(self.ref, 0, b"", address, tuple(topics), data)
        self.logs.append(block)

    async def calls(self, calls: Any, at: BlockRef) -> list[Simulation]:
        answers = []
        for call in calls:
            point = self.env.evm.snapshot()
            try:
                output, _ = self.env.send(call.to, call.data, self.env.actor("member"))
                answers.append(Simulation(True, output))
            except Reverted as refused:
                answers.append(Simulation(False, b"", reason=str(refused)))
            self.env.evm.revert(point)
        return answers

    async def submit_together(self, requests: Any, **_: object) -> list[TaskOutcome]:
        for request in requests:
            with suppress(Reverted):
                self.transact(request.data, "member")
        return [TaskOutcome(request.key, Status.SUCCEEDED) for request in requests]


class _SixthVersionOwner:
    """Surrounds its openings with orders of every kind, all of which one member serves first."""

    def __init__(self) -> None:
        self.net = net = QuotedEconomy(version=6)
        net.hold(bystander=100_000)
        self.env = net.chains[LARGE].env
        self.venue = _Venue(env=self.env, time=self.env.now)
        self._began = self.env.now
        self._indices: Iterator[int] = (at for at in count() if first_for(self._id(at)) % 4 == 0)
        self._used: list[int] = []
        self._publish(net.price)

    def _id(self, index: int) -> bytes:
        return account_id(self.env.actor("owner"), index)

    def _account(self, notional: float = 0, holds: float = 0, until_s: int = 3_000) -> int:
        net, index, venue = self.net, next(self._indices), "0x" + self.env.at["Perps"].hex()
        limit = int((notional * (net.venue_ratio + 0.005) + 2) * USD)
        credit = limit << 120 | 1 << 56 | self._began + until_s << 16 | bool(holds)
        store, account = self.env.evm.insert_account_storage, self._id(index)
        store(venue, vyper_slot(PERPS_HOLDINGS + 1, account), credit)
        if holds:
            funding = net.read(LARGE, "position", net.id("bystander"), ETH_USD)[2] % 2**80
            position = net.units(holds) << 168 | -int(holds * USD) % 2**88 << 80 | funding
            store(venue, vyper_slot(PERPS_HOLDINGS, account, 0), position)
        self._used.append(index)
        return index

    def _order(self, index: int, usd: float, *, closes: bool = False, limit_e8: int = 0) -> None:
        self.venue.transact(order_call(index, ETH_USD, self.net.units(usd), closes, limit_e8))

    def _publish(self, price: float) -> None:
        self.env.call("ETH feed", "set_answer", int(price * E8), sender="deployer")
        self.venue.prices = (SeenPrice(ETH_USD, int(price * E8), self.env.now),)

    def _send_decoys(self, wave: int) -> None:
        """Send larger openings, longer queues and triggers, none of which has a price yet."""
        usd, reached = SIDE_USD / PAIRS + 50 * (wave + 1), Trigger(0, Side.ABOVE, 1, PPM)
        for _ in range(DECOYS):
            self._order(self._account(usd), usd, limit_e8=1)  # it costs only the fill fee
            queue = self._account(usd / 3.9)
            for _ in range(4):
                self._order(queue, usd / 3.9, limit_e8=1)
            stop = self._account(holds=100 + wave)
            self.venue.transact(set_call(stop, reached))
            self.venue.transact(fire_call(self._id(stop), reached.slot))

    async def _hide(self, longs: Sequence[int], shorts: Sequence[int]) -> None:
        for _ in range(SMALL_CLOSES):
            self._order(self._account(holds=21), 21, closes=True, limit_e8=10**14)
        for second in range(2, CREDIT_S, 2):
            await trio.sleep(2)
            self.env.mine(2)
            self.venue.time = self.env.now
            self.venue.add_block(bytes(20), [bytes(32)], b"")
            for _ in range(SMALL_OPENINGS * (second == 2)):
                self._order(self._account(11), 11, limit_e8=1)
            for index in (*longs, *shorts) if second == 4 else ():
                self._order(index, SIDE_USD / PAIRS * (1 if index in longs else -1))
            if second in DECOY_WAVES_S:
                self._send_decoys(DECOY_WAVES_S.index(second))
            if second % 10 == 6:
                self._publish(self.net.price * (1 + MOVE * min(1, max(0, second - 46) / 60)))

    async def _beside_members(self, longs: Sequence[int], shorts: Sequence[int]) -> None:
        net, markets = self.net, (NewMarket(ETH_USD, int(self.net.price * E8)),)
        arguments = Arguments(bytes(20), Delays(), True, markets, {}, order_delay_s=DELAY_S)
        spec = replace(net.chains[LARGE].spec, arguments=arguments.publish())
        setting = replace(net.setting, network=replace(net.network, chains=(spec,), hub=spec.id))
        async with trio.open_nursery() as nursery:
            for me in range(4):
                nursery.start_soon(run_member, setting, self.venue, CREDIT_S, None, me)
            await trio.sleep(1)
            await self._hide(longs, shorts)

    def _fill(self, indices: Sequence[int]) -> None:
        for account in map(self._id, indices):
            while self.net.read(LARGE, "waiting", account):
                self.venue.transact(encode_call("Perps", "fill", account, self._id(self._used[0])))

    def _publish_later(self) -> None:
        self.env.mine(DELAY_S + 10)
        self._publish(self.net.price * (1 + MOVE))

    def gain(self) -> float:
        """Fill the longs, let the shorts' credits expire, and close all positions."""
        longs, shorts = (
            [self._account(SIDE_USD / PAIRS, until_s=CREDIT_S) for _ in range(PAIRS)]
            for _ in range(2)
        )
        clock = trio.testing.MockClock(autojump_threshold=0)
        trio.run(self._beside_members, longs, shorts, clock=clock)
        self._fill(longs)
        self._publish_later()
        self._fill(self._used)
        for index in (*longs, *shorts):
            if held := self.net.read(LARGE, "position", self._id(index), ETH_USD)[0]:
                self.venue.transact(order_call(index, ETH_USD, abs(held), True, 0))
        self._publish_later()
        self._fill([*longs, *shorts])
        return float(sum(self.net.read(LARGE, "realised", self._id(at)) for at in self._used) / USD)


def gain_on_version_6() -> float:
    """Return the owner's dollars against four members' real due calls."""
    return _SixthVersionOwner().gain()


def gain_on_version_7() -> float:
    """Return the owner's dollars if it hides its openings so well that no member sends anything."""
    net = QuotedEconomy()
    net.prepare(long=SIDE_USD, short=SIDE_USD)
    net.let_pass(net.read(LARGE, "credit", net.id("long"))[2] - 1 - net.now)
    net.place("long", SIDE_USD)
    net.place("short", -SIDE_USD)
    net.let_pass(4, fill=False)
    net.price *= 1 + MOVE
    net.let_pass(80, fill=False)
    net.end("long")
    net.let_pass(600)
    net.close_all("long", "short")
    return net.result("long", "short")
