"""Turn a due call into transactions within its cap.

A repeated call, such as the fills of one account, is one Multicall3 transaction. On a chain without
that contract, its transactions are sent together. Many accounts' fills share transactions too, so
that an owner gains no time by splitting an order.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import takewhile

from keeper.chain.evm.multicall import MULTICALL3
from keeper.chain.index.watcher import Watcher
from keeper.chain.port import BlockRef, Call, Chain
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.units import PPM
from keeper.contracts.port import Call as ContractCall
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.perps import FILLED_TOPIC
from keeper.network.duties.batches import ChainBatches, aggregate3, batch_results
from keeper.network.duties.due_calls.call import KINDS, DueCall, GasCap
from keeper.network.duties.due_calls.ledger import CallLedger
from keeper.network.duties.due_calls.orders import MAX_FILLS
from keeper.transactions.executor import Executor
from keeper.transactions.lifecycle import MAX_IN_FLIGHT
from keeper.transactions.profiles import TransactionProfile
from keeper.transactions.request import TaskOutcome

Outcomes = list[tuple[TaskOutcome, Sequence[bytes]]]


class Submitter:
    """Submits one member's due calls. A call's `output` is its simulated result."""

    def __init__(self, executor: Executor, ledger: CallLedger) -> None:
        self._executor, self._ledger = executor, ledger

    async def submit_unpaid(
        self, watcher: Watcher, call: DueCall, cap: GasCap | None, output: bytes
    ) -> Outcomes:
        """Charge the cap to the budget before sending, and return the part that was not used."""
        assert cap is not None, "an unpaid fill without one is held"
        cap = replace(cap, uusd=min(cap.uusd, self._ledger.budget.left_uusd(call.chain)))
        with self._ledger.unpaid_gas(call.chain, cap.uusd) as spend:
            outcomes = await self.submit(watcher, call, cap, output)
            spend(sum(outcome.fee for outcome, _ in outcomes))
        return outcomes

    async def submit(
        self, watcher: Watcher, call: DueCall, cap: GasCap | None, output: bytes
    ) -> Outcomes:
        """Return each transaction's outcome, with the simulated results of its fills."""
        profile, plain = _profile_of([call]), ContractCall(call.chain, call.to, call.data)
        times = call.times
        if cap is not None:
            times = cap.times
            wei = cap.uusd * self._executor.wei_per_usd(call.chain) // (PPM * times)
            # A small cap could otherwise block the account's later nonces in a gas spike.
            profile = replace(profile, cap_wei=wei, urgent=cap.is_for_trigger or cap.is_unpaid)
        if times > 1 and (batch := await self._batch(watcher, [call] * times, profile)):
            return batch
        deadline = watcher.time + profile.lifetime_s
        salt = f"{call.chain} {call.occasion} {deadline}".encode() + call.to + plain.data
        requests = [
            profile.request(keccak(salt + bytes([at])), plain, deadline, call.description)
            for at in range(times)
        ]
        outcomes = await self._executor.submit_together(requests, wait_for_finality=False)
        return [(outcome, [output]) for outcome in outcomes]

    async def submit_shared(self, watcher: Watcher, calls: Sequence[DueCall]) -> Outcomes:
        """Send several calls of one function in one transaction. Without an outcome, none was."""
        if len(calls) > 1:
            with suppress(RemoteFault):  # each call's own transaction reports a lasting one
                return await self._batch(watcher, calls, _profile_of(calls))
        return []

    async def _batch(
        self, watcher: Watcher, calls: Sequence[DueCall], profile: TransactionProfile
    ) -> Outcomes:
        why = calls[0].description
        if others := len(set(calls)) - 1:
            why += f" and of {others} more"
        # The gas of a fill varies too much to reuse the estimate of an earlier batch.
        batches = ChainBatches(watcher.chain, self._executor, profile, why)
        sent = await batches.send([ContractCall(call.chain, call.to, call.data) for call in calls])
        if sent is None or sent.outcome is None:
            return []
        filled = sum(event.topics[:1] == (FILLED_TOPIC,) for event in sent.logs)
        return [(sent.outcome, sent.outputs[:filled])]


def _profile_of(calls: Sequence[DueCall]) -> TransactionProfile:
    """Return the profile of one function's calls. The executor signs a venue's by their value."""
    profile = KINDS[calls[0].function].profile
    if calls[0].function in ("trigger", "fill"):
        return replace(profile, stake_uusd=sum(call.worth_uusd for call in calls))
    return profile


def by_transaction(caps: Mapping[DueCall, GasCap | None]) -> list[list[DueCall]]:
    """Group the calls of one function that are sent now.

    Wind-downs share a transaction, so that no feed resumes between a hedge's sides. Single paid
    fills without a trigger do if there are too many to send at once.
    """
    if any(call.function == "wind_down" for call in caps):
        return [list(caps)]
    plain = [
        call
        for call, cap in caps.items()
        if cap and call.function == "fill" and cap.times == 1
        if not (cap.is_for_trigger or cap.is_unpaid)
    ]
    shared = plain if len(plain) > MAX_IN_FLIGHT // 2 else []
    groups = {shared[at]: shared[at : at + MAX_FILLS] for at in range(0, len(shared), MAX_FILLS)}
    later = set(shared) - groups.keys()
    return [groups.get(call, [call]) for call in caps if call not in later]


async def repeated_results(
    client: Chain, calls: Sequence[DueCall], head: BlockRef
) -> dict[DueCall, list[int]]:
    """Return each repeated call's results up to its first revert; none without Multicall3."""
    if not (repeated := [call for call in calls if call.times > 1]):
        return {}
    batches = ([ContractCall(call.chain, call.to, call.data)] * call.times for call in repeated)
    reads = [Call(MULTICALL3, aggregate3(batch, may_fail=True)) for batch in batches]
    results = {}
    for call, answer in zip(repeated, await client.calls(reads, head), strict=True):
        rows = batch_results(answer.output, call.times) if answer.ok else ()
        results[call] = [unsigned(data, 0) for _, data in takewhile(lambda row: row[0], rows)]
    return results
