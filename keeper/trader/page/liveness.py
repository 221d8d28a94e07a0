"""Say why the page must show no green: a chain has stopped, or the keepers cannot work."""

import math
from collections.abc import Sequence
from dataclasses import dataclass

import msgspec
import trio

from keeper.common.chains.facts import FACTS
from keeper.common.errors import FlowkeeperError
from keeper.common.formatting import chain_name
from keeper.common.timing.clock import CLOCK
from keeper.settings.network import ChainSpec
from keeper.trader.account.keepers.answers import NO_KEEPER, distinct_keepers
from keeper.trader.connection.reader import Head
from keeper.web.client import request

SILENT_S = 4.0
"""A chain is polled every three seconds, so it is late after this time."""
MISSED_BLOCKS = 3
MAX_HEAD_AGE_S = 60
"""With an older newest block, an endpoint lags or its chain has halted. Ethereum takes 12 s."""
KEEPER_TIMEOUT_S = 2.5
MAX_ANSWER_BYTES = 1 << 16


@dataclass
class ChainPulse:
    """The answers of one chain, whose blocks usually take `block_s`."""

    chain: ChainSpec
    block_s: float
    head: Head | None = None
    answered_at: float = -math.inf
    advanced_at: float = -math.inf

    def note(self, head: Head) -> None:
        """Record the newest block."""
        self.answered_at = CLOCK.unix()
        if self.head is None or head.number != self.head.number:
            self.head, self.advanced_at = head, self.answered_at

    def problem(self) -> str:
        """Return why the chain may have stopped, or an empty text."""
        name, facts = chain_name(self.chain.id), FACTS.get(self.chain.id)
        if self.head is None or CLOCK.unix() - self.answered_at > SILENT_S:
            return f"{name} does not answer"
        is_late = self.answered_at - self.advanced_at > max(2, MISSED_BLOCKS * self.block_s)
        age_s = CLOCK.unix_s() - self.head.timestamp
        if age_s > MAX_HEAD_AGE_S or (is_late and not (facts and facts.on_demand)):
            return f"the newest known block of {name} is {age_s:,} s old"
        return ""


class _UnreadyReason(msgspec.Struct):
    text: str


class _KeeperReadiness(msgspec.Struct):
    """A keeper's `/readyz`."""

    ready: bool
    reasons: list[_UnreadyReason] = []


async def keepers_problem(urls: Sequence[str]) -> str:
    """Return why no majority of the listed keepers is ready, or an empty text."""
    problems: dict[str, str] = {}

    async def ask(url: str) -> None:
        if problem := await _problem_of(url):
            problems[url] = problem

    if not (keepers := distinct_keepers(urls)):
        return NO_KEEPER
    async with trio.open_nursery() as nursery:
        for url in keepers:
            nursery.start_soon(ask, url)
    if 2 * len(problems) < len(keepers):
        return ""
    cause = next(problems[url] for url in keepers if url in problems)
    return f"keepers may neither fill orders nor watch your stops now: {cause}"


async def _problem_of(url: str) -> str:
    try:
        response = await request(
            "GET", url, path="/readyz", timeout_s=KEEPER_TIMEOUT_S, max_bytes=MAX_ANSWER_BYTES
        )
        answer = msgspec.json.decode(response.body, type=_KeeperReadiness)
    except FlowkeeperError as error:
        return str(error)
    except msgspec.DecodeError, RecursionError:
        return "a keeper does not report its readiness"
    reasons = "; ".join(reason.text for reason in answer.reasons)
    return "" if answer.ready else f"{response.origin} is not ready: {reasons:.300}"
