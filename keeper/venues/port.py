"""What the desk asks of a venue that is not the network's own: reads in, views and calls out.

    logs ─▶ people      reads at one block ─▶ MarketView      step, receipts ─▶ Call ─▶ executor

Such a venue sells to whoever comes first: no award binds anybody, so nothing here is agreed with
other keepers. Answers are those of the chain port (a quorum of endpoints, at one block hash).
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Protocol

import trio

from keeper.chain.port import BlockRef, Chain, Header, Log, Receipt
from keeper.chain.port import Call as Read
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.plan import Step
from keeper.common.units import PPM
from keeper.contracts.port import Call
from keeper.transactions import fees
from keeper.transactions.executor import SCHEDULES
from keeper.transactions.profit import Coin, Price
from keeper.transactions.request import SenderRole
from policies import api
from policies.api import MarketView

WATCH_PPM = 1_200_000
"""Health below which an account is shown to a policy, and looked at in every block."""
READS = 512
"""Calls of one request: public endpoints refuse a thousand."""


@dataclass(frozen=True, slots=True)
class Whole:
    """An act as one call, which does all of it or nothing.

    Args:
        call: it.
        coin: what the profit that it answers is counted in, with its price.
        returned_ppm: share of its gas that the chain gives back for storage it clears.
        code: what it is rehearsed with, where the contract that it calls is not deployed yet.
    """

    call: Call
    coin: Price
    returned_ppm: int = 0
    code: bytes = b""

    def used(self, estimate: int) -> int:
        """Return the gas that is paid for, of what has to be offered."""
        return estimate * (PPM - self.returned_ppm) // PPM

    def gained(self, output: bytes) -> int:
        """Return µUSD before gas, from what the call answers."""
        return int.from_bytes(output[:32], "big") * self.coin.price_e8 // self._unit

    @property
    def _unit(self) -> int:
        unit: int = 10 ** (self.coin.decimals + 2)
        return unit


@dataclass(frozen=True, slots=True, order=True)
class Near:
    """Somebody near liquidation: health in ppm, address, and what he owes in µUSD."""

    health_ppm: int
    user: bytes
    owed: int


class Venue(Protocol):
    """One venue on one chain as a policy meets it."""

    shadow: bool
    """Whether nothing is sent: a helper that is missing on the chain is then thought to be there,
    so that a newcomer sees what a keeper would do."""

    lacks: str
    """What has to be there before anything can be sent, though nothing is sent now; or empty."""

    @property
    def chain(self) -> Chain:
        """Where it is."""
        ...

    @property
    def refused(self) -> str:
        """Why the venue refuses this keeper's liquidations, or an empty text."""
        ...

    @property
    def near(self) -> tuple[Near, ...]:
        """Everybody below `WATCH_PPM` whom the last view looked at."""
        ...

    @property
    def addresses(self) -> tuple[bytes, ...]:
        """Contracts whose events name the people who may have to be liquidated."""
        ...

    @property
    def topics(self) -> tuple[bytes, ...]:
        """Those events."""
        ...

    @property
    def coins(self) -> Mapping[Coin, Price]:
        """Prices of what receipts can move, as of the last view."""
        ...

    @property
    def allowances(self) -> tuple[tuple[bytes, bytes, int], ...]:
        """(token, spender, least amount) without which its next calls fail."""
        ...

    def people(self, logs: Iterable[Log]) -> frozenset[bytes]:
        """Return who, by these events, may owe something."""
        ...

    async def view(self, users: Sequence[bytes], head: Header) -> MarketView:
        """Return users near liquidation at a block, their tasks, prices, own funds and depth.

        Raises:
            RemoteFault: the chain cannot be asked.
            ValueError: a contract answers something else than its ABI says.
        """
        ...

    def whole(self, steps: Sequence[Step]) -> Whole | None:
        """Return all steps as one call, or None where they have to be sent one by one."""
        ...

    def call(self, step: Step, before: Sequence[Receipt], tries: int = 0) -> Call:
        """Return the call of a step, given the receipts of those before it.

        Args:
            step: which.
            before: receipts of the steps before it.
            tries: how often this step failed; a sale then asks for less.
        """
        ...

    def acted(self, task: bytes) -> None:
        """Take that a task was acted on: the next one of the same person has another id."""
        ...

    def credited(self, receipts: Sequence[Receipt]) -> int:
        """Return µUSD earned inside the venue, which no token transfer shows."""
        ...


class OpenTasks:
    """Task ids of a venue: one per user, the same from the block it fell ill in until it is done.

    Once a task was acted on, the next one of the same user has another id: an id is what the
    executor's ledger knows an act by.
    """

    def __init__(self, place: bytes) -> None:
        self._place = place
        self._ids: dict[bytes, bytes] = {}

    def id_of(self, user: bytes, at: BlockRef) -> bytes:
        """Return the id of a user's open task, made of the block if there is none yet."""
        return self._ids.setdefault(user, keccak(self._place + user + at.hash))

    def close(self, user: bytes) -> None:
        """Forget the user's task: it is healthy."""
        self._ids.pop(user, None)

    def acted(self, task: bytes) -> None:
        """Forget a task: it was acted on."""
        self._ids = {user: one for user, one in self._ids.items() if one != task}


def account_of(user: bytes) -> bytes:
    """Return the account id under which a stranger's address is shown to a policy."""
    return user.rjust(32, b"\0")


def user_of(step: Step) -> bytes:
    """Return the address behind a step's account.

    Raises:
        ValueError: the account is not one that `account_of` made.
    """
    account = dict(step.args).get("account")
    if not isinstance(account, bytes) or len(account) != 32 or any(account[:12]):
        raise ValueError(f"step {step.id!r} names no account of this venue")
    return account[12:]


def named(step: Step, name: str) -> bytes:
    """Return an argument of a step that is bytes.

    Raises:
        ValueError: it is a number.
    """
    found = step.arg(name)
    if not isinstance(found, bytes):
        raise ValueError(f"step {step.id!r}: {name} is a number")
    return found


def counted(step: Step, name: str) -> int:
    """Return an argument of a step that is a number.

    Raises:
        ValueError: it is none.
    """
    found = step.arg(name)
    if not isinstance(found, int):
        raise ValueError(f"step {step.id!r}: {name} is no number")
    return found


async def outputs(chain: Chain, reads: Sequence[Read], at: BlockRef) -> list[bytes]:
    """Return the answers to reads at one block; an empty one where the call reverted.

    Requests of one call go out side by side, so that many reads take the time of a few.
    """
    parts = [reads[first : first + READS] for first in range(0, len(reads), READS)]
    found: list[list[bytes]] = [[] for _ in parts]

    async def ask(place: int) -> None:
        answers = await chain.calls(parts[place], at)
        found[place] = [answer.output if answer.ok else b"" for answer in answers]

    if len(parts) > 1:
        await together([partial(ask, place) for place in range(len(parts))])
    elif parts:
        await ask(0)
    return [one for part in found for one in part]


async def together(jobs: Sequence[Callable[[], Awaitable[None]]]) -> None:
    """Do things side by side; the first fault of a chain is raised as itself.

    Raises:
        RemoteFault: the chain cannot be asked.
    """
    faults: list[RemoteFault] = []

    async def one(job: Callable[[], Awaitable[None]], scope: trio.CancelScope) -> None:
        try:
            await job()
        except RemoteFault as fault:
            faults.append(fault)
            scope.cancel()

    async with trio.open_nursery() as nursery:
        for job in jobs:
            nursery.start_soon(one, job, nursery.cancel_scope)
    if faults:
        raise faults[0]


async def gas_of(chain: Chain, coin_price: int) -> api.Gas:
    """Return what an urgent transaction's gas costs now, at a price of the chain's coin."""
    market = await chain.fees()
    offer = fees.first(SCHEDULES[SenderRole.URGENT], market)
    return api.Gas(chain.id, market.base + offer.tip, coin_price)


def seed_of(at: BlockRef) -> int:
    """Return a view's chance: the block's hash."""
    return int.from_bytes(at.hash[:8], "big")
