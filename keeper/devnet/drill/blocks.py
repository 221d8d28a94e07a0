"""Send transactions on a fork so that each block's contents do not depend on scheduling.

Gas prices follow from the earlier blocks, and gas usage from the order within a block. Requests
(requests to send one transaction) therefore get their nonces one after another, and a block is
mined only when all of its transactions are pending.
"""

from collections.abc import Sequence

import trio

from keeper.common.errors import LocalError
from keeper.devnet.drill.forks import ChainFork
from keeper.transactions.executor import Executor
from keeper.transactions.lifecycle import MAX_IN_FLIGHT
from keeper.transactions.request import TaskOutcome, TaskState, TransactionRequest

TIMEOUT_S = 120.0
"""Timeout for one block's transactions. It ends the drill with an error, and never changes a
report.
"""
POLL_S = 0.005


async def execute_in_order(
    fork: ChainFork, executor: Executor, requests: Sequence[TransactionRequest]
) -> list[TaskOutcome]:
    """Execute requests in as few blocks as the executor allows, and return their outcomes.

    Raises:
        LocalError: the fork did not accept or mine a transaction in time.
    """
    outcomes: dict[bytes, TaskOutcome] = {}

    async def submit(request: TransactionRequest) -> None:
        outcomes[request.key] = await executor.submit(request, wait_for_finality=False)

    async def is_waiting(request: TransactionRequest) -> bool:
        task = await executor.find_task(request.key)
        return request.key not in outcomes and (task is None or task.state is not TaskState.SENT)

    for first in range(0, len(requests), MAX_IN_FLIGHT):
        with trio.move_on_after(TIMEOUT_S) as scope:
            async with trio.open_nursery() as senders:
                for request in requests[first : first + MAX_IN_FLIGHT]:
                    senders.start_soon(submit, request)
                    while await is_waiting(request):  # noqa: ASYNC110  the executor has no such event
                        await trio.sleep(POLL_S)
                await fork.anvil.mine()
                while int((await fork.anvil.rpc.call("txpool_status"))["pending"], 16):
                    await fork.anvil.mine()  # the block was full
                executor.poke(fork.spec.id)  # check the receipts now
        if scope.cancelled_caught:
            raise LocalError(
                f"the fork of chain {fork.spec.id} did not mine a block within {TIMEOUT_S:g} s",
                where=fork.anvil.url,
                remedy="check that the endpoint that was forked still answers",
            )
    return [outcomes[request.key] for request in requests]
