"""Turn the quotes of one view into a transaction within their caps.

On a chain without Multicall3, the votes and each fill are transactions of their own.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from keeper.chain.concurrent import gather
from keeper.chain.index.watcher import Watcher
from keeper.common.hashing import keccak
from keeper.common.units import PPM
from keeper.contracts.port import Call
from keeper.contracts.quotes import VotedQuote
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.perps import FILLED_TOPIC
from keeper.network.duties.batches import ChainBatches
from keeper.network.duties.due_calls.call import GasCap
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import TRADE_PROFILE, TransactionProfile
from keeper.transactions.request import TaskOutcome

FillOutcome = tuple[TaskOutcome, Sequence[int]]
"""A transaction's outcome, and the simulated fee of each of its fills."""


@dataclass(frozen=True, slots=True)
class SentQuotes:
    """The transactions for some quotes, and by position why a quote was in none of them."""

    outcomes: Sequence[FillOutcome]
    refusals: dict[int, str] = field(default_factory=dict)


def shared_profile(caps: Sequence[GasCap], stake_uusd: int, wei_per_usd: int) -> TransactionProfile:
    """Return the profile of one call of a transaction, which has an equal share of all caps."""
    return replace(
        TRADE_PROFILE,
        cap_wei=sum(cap.uusd for cap in caps) * wei_per_usd // (PPM * len(caps)),
        # A small cap could otherwise block the account's later nonces in a gas spike.
        urgent=any(cap.is_for_trigger or cap.is_unpaid for cap in caps),
        stake_uusd=stake_uusd,
    )


async def submit_quotes(
    watcher: Watcher,
    executor: Executor,
    profile: TransactionProfile,
    quotes: Sequence[VotedQuote],
    payee: bytes,
) -> SentQuotes:
    """Send a view's votes and the fills that would succeed, and wait until they are mined.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    votes = quotes[0].votes_call(watcher.spec)
    fills = [quote.fill_call(watcher.spec, payee) for quote in quotes]
    why = f"fill the orders that view {quotes[0].view} has quoted"
    batches = ChainBatches(watcher.chain, executor, profile, why)
    if (sent := await batches.send([votes, *fills], preparing=1)) is None:
        submit = partial(_submit_alone, executor, profile, watcher.time + profile.lifetime_s, why)
        await submit(votes)  # it is refused if the root is stored already
        return SentQuotes(await gather([partial(submit, fill) for fill in fills]))
    filled = sum(event.topics[:1] == (FILLED_TOPIC,) for event in sent.logs)
    fees = [unsigned(output, 0) for output in sent.outputs if output][:filled]
    refusals = {at - 1: reason for at, reason in sent.refusals.items() if at}
    return SentQuotes([(sent.outcome, fees)] if sent.outcome else [], refusals)


async def _submit_alone(
    executor: Executor, profile: TransactionProfile, deadline: int, why: str, call: Call
) -> FillOutcome:
    fees: list[int] = []
    key = keccak(f"{call.chain} {deadline}".encode() + call.to + call.data)
    outcome = await executor.submit(
        profile.request(key, call, deadline, why),
        wait_for_finality=False,
        on_simulated=lambda simulation, _: fees.append(unsigned(simulation.output, 0)),
    )
    return outcome, fees
