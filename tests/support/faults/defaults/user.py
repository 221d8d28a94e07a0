"""A user who types a set-up, and then lives through a crash without touching anything."""

import io
import json
import re
import shlex
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from string import Template
from typing import Any, ClassVar, NamedTuple
from unittest.mock import patch

import trio

from keeper.cli.guard.owner_wallet import DEFAULT_PORT
from tests.support.faults.owner import Wallet
from tests.support.faults.story import Story, invoke
from tests.support.faults.world import World
from tests.support.pages.browser_wallet import signer

CLOSES = (
    2_746, 2_698, 2_709, 2_663, 2_636, 2_651, 2_669, 2_658, 2_637, 2_638, 2_564, 2_413, 2_520,
    2_503, 2_508, 2_487, 2_555, 2_501, 2_498, 2_516, 2_475, 2_478, 2_402, 2_173, 2_288, 2_337,
)  # fmt: skip
"""Kraken's one-minute closes of ETH from 01:44 UTC on 2025-02-03, in whole dollars."""
RECOVERY = 2_333, 2_382, 2_440
"""The next closes, until the price is above both levels again."""
LEVELS = 2_250, 2_410
"""The closes at which a position is liquidated: in the steepest minute, or in the one before it."""
CALM_PRICE = 2_000
"""The worlds' price of ether, to which the first close is scaled."""
CALM_S, COMMAND_S = 90, 180
"""The time between the set-up and the crash, and the user's patience with a command."""
MAX_REPEATS = 4
"""No command needs more rounds of signatures."""

Step = str | Callable[[Any], Awaitable[None]]
"""What follows `keeper` on a command line, or an action of the user outside the keeper."""
Options = Mapping[str, str]
"""Further options, by the beginning of the lines that get them."""


class Holdings(NamedTuple):
    """All that a user owns, less the debts."""

    dollars: float
    ether: float

    def plus(self, other: Holdings) -> Holdings:
        """Return the sum."""
        return Holdings(self.dollars + other.dollars, self.ether + other.ether)


@dataclass(frozen=True, slots=True)
class SetUp:
    """A documented way to set something up. `$NAME` in a step is one of the user's `variables`."""

    name: str
    user: type[User]
    steps: Sequence[Step]


class Result(NamedTuple):
    """The dollars that a crash has cost, or the error with which a command has refused."""

    loss: float = 0
    error: str = ""


class Refused(Exception):
    """A command has ended with an error message."""


class Hung(Refused):
    """A command has not ended within `COMMAND_S`."""


def scaled(close: float) -> float:
    """Return the world's price for one of the day's."""
    return CALM_PRICE * close / CLOSES[0]


class User(ABC):
    """Has a position that is liquidated at `level`, in the built world of a `story`."""

    story: ClassVar[Callable[[], Story]]
    size: ClassVar[int] = 400_000
    """The dollars of the loan, or of one leg."""
    experts: ClassVar[Sequence[Options]]
    """What experts add to a set-up's commands."""
    closes: ClassVar[Sequence[int]] = CLOSES
    keeps_exposure = False
    """The user wants to keep the net ether, so each change of it counts at the last price."""

    def __init__(self, story: Any, world: World, level: int) -> None:
        self.market, self.world, self.level = story, world, scaled(level)
        self.wallet = Wallet("", b"", {})
        self.variables: dict[str, str] = {}
        self.local: Options = {}
        """The options that only the local world needs."""
        self.page_port, self.printed = DEFAULT_PORT, ""

    @abstractmethod
    async def open_position(self) -> None:
        """Open the position, and set the wallet and the variables."""

    @abstractmethod
    def set_price(self, dollars: float) -> None:
        """Set the price of ether everywhere, and let a rival liquidate what it can."""

    @abstractmethod
    def holdings(self) -> Holdings:
        """Read the user's and the keeper's funds from the world."""

    async def pass_minute(self) -> None:
        """Wait for the next close."""
        await trio.sleep(60)

    async def play(self, steps: Sequence[Step], options: Options) -> Result:
        """Take the steps with some further options, and count the cost of the crash."""
        patch("webbrowser.open").start()
        self.world.network.commands_reach_keeper = True
        await self.open_position()
        try:
            for step in steps:
                await (self.type(step, options) if isinstance(step, str) else step(self))
                await self.world.next_blocks()
        except Refused as refusal:
            return Result(error=str(refusal))
        await trio.sleep(CALM_S)
        return Result(await self._crash())

    async def _crash(self) -> float:
        """Return the loss: that of each minute's trades, liquidations and fees."""
        world, loss = self.world, 0.0
        world.crash_fees = True
        world.update_fees()
        prices = [self.price_of(scaled(close)) for close in self.closes]
        for price in prices:
            before = self.holdings()
            self.set_price(price)
            await self.pass_minute()
            after = self.holdings()
            value = prices[-1] if self.keeps_exposure else price
            loss += before.dollars - after.dollars + (before.ether - after.ether) * value
        assert not world.machine.exits, world.machine.exits
        return loss

    def price_of(self, dollars: float) -> float:
        """Return the price that this user meets for one of the crash's."""
        return dollars

    async def type(self, line: str, options: Options) -> str:
        """Run a command, and repeat it with the signatures that it asks for. Return its output."""
        added = (
            text
            for each in (self.local, options)
            for start, text in each.items()
            if f"{line} ".startswith(f"{start} ")
        )
        words = shlex.split(Template(" ".join([line, *added])).substitute(self.variables))
        answer: list[str] = []
        for _ in range(MAX_REPEATS):
            output = await self._run([*words, *answer])
            if (signed := await self._sign(output)) is None:
                return output
            answer = signed
        raise AssertionError(f"`{line}` keeps asking for signatures")

    async def invoke(self, words: Sequence[str], output: io.StringIO) -> bool:
        """Run a command, and return whether it failed."""
        return await invoke(self.world, words, output)

    async def _run(self, words: Sequence[str]) -> str:
        """Run a command, and accept its pages."""
        output, failed = io.StringIO(), False
        page = self.world.network.at_port(self.page_port)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.wallet.visit_all, page, output)
            with trio.move_on_after(COMMAND_S) as patience:
                failed = await self.invoke(words, output)
            nursery.cancel_scope.cancel()
        self.world.log(f"$ keeper {shlex.join(words)}\n{output.getvalue()}")
        self.printed += output.getvalue()
        if patience.cancelled_caught:
            raise Hung(f"`keeper {shlex.join(words)}` has not ended after {COMMAND_S} s")
        if failed:
            raise Refused(" ".join(output.getvalue().rpartition("error:")[2].split()))
        return output.getvalue()

    async def _sign(self, output: str) -> list[str] | None:
        """Do what a command's JSON asks for, and return the options of the repeat, if any."""

        def signature(typed_data: Any) -> str:
            return "0x" + signer(self.wallet.key)(typed_data).hex()

        start = re.search(r"(?m)^\{", output)
        match start and json.JSONDecoder().raw_decode(output, start.start())[0]:
            case {"requests": requests}:
                await self.wallet.follow(requests)
                return [f"--signature={one}" for one in self.wallet.signatures]
            case {"order": order, "permit": permit, "until": until}:
                signatures = f"--signature={signature(order)}", f"--permit={signature(permit)}"
                return [f"--until={until}", *signatures]
            case {"approval": dict(approval), "nonce": nonce}:
                return [f"--nonce={nonce}", f"--signature={signature(approval)}"]
            case _:
                return None
