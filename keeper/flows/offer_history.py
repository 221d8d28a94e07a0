"""Read the recent deliveries of each maker's offer (see offers.py) from an RPC endpoint.

A maker is paid on one chain and pays on another, through a flow. A delivery is one such flow, with
its fee and latency; the route planner uses them in place of the maker's claims. Reading stops at
the latest cut.

    cut ─▶ recent escrow logs ─▶ flows that used an offer ─▶ timestamps of their blocks

Amounts and outcomes come from the contract state that consensus finalized (the tables). The
endpoint is trusted only for times.
"""

from functools import partial
from typing import Any

from keeper.chain.evm.client import EvmChain
from keeper.chain.log_ranges import read_logs
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.contracts.records.escrow import PREPARED_TOPIC, SETTLED_TOPIC
from keeper.flows.certified_state import LOG_SPAN, CertifiedState
from keeper.flows.offer_statistics import Block, LoggedEvent, deliveries, flows_by_offer
from keeper.flows.offers import MakerOffer
from keeper.route.congestion import ObservedDelivery
from keeper.settings.network import ChainSpec
from keeper.snapshot.decisions import CutBlock
from keeper.transactions.sessions.session import Session

LOOKBACK_BLOCKS = 10 * LOG_SPAN
"""Blocks before the cut whose logs are read: a week of 12-second blocks, in ten calls."""
BLOCKS_PER_BATCH = 100
"""The number of blocks that public endpoints return in one batch."""


async def recent_deliveries(
    session: Session, state: CertifiedState, offers: tuple[MakerOffer, ...]
) -> dict[MakerOffer, tuple[ObservedDelivery, ...]]:
    """Return each offer's recent deliveries, oldest first.

    Raises:
        RemoteFault: an endpoint does not respond, or its response is malformed.
    """
    logs: dict[ChainId, list[LoggedEvent]] = {}
    for ref in state.view.header.cut:  # the legs of a flow may be on any chain
        if state.spec.chain(ref.chain).contract("Escrow") is not None:
            read = partial(_escrow_logs, state.spec.chain(ref.chain), ref)
            logs[ref.chain] = await session.read(ref.chain, read)
    offer_flows = flows_by_offer(state.spec, state.tables, logs, offers)
    blocks: dict[ChainId, set[int]] = {}
    for rows in offer_flows.values():
        for chain, number in frozenset().union(*(row.blocks for row in rows)):
            blocks.setdefault(chain, set()).add(number)
    times: dict[Block, int] = {}
    for chain, numbers in sorted(blocks.items()):
        times |= await session.read(chain, partial(_block_times, chain, sorted(numbers)))
    return deliveries(offer_flows, times)


async def _escrow_logs(chain: ChainSpec, ref: CutBlock, client: EvmChain) -> list[LoggedEvent]:
    escrow = chain.contract("Escrow")
    assert escrow is not None, f"chain {chain.id} has no escrow"
    # The escrow logs `Prepared` for a leg's security deposit or lock, and `Settled` for an outcome.
    topics = ["0x" + topic.hex() for topic in (PREPARED_TOPIC, SETTLED_TOPIC)]
    logs: list[LoggedEvent] = []
    for first in range(
        max(chain.start_block, ref.number + 1 - LOOKBACK_BLOCKS), ref.number + 1, LOG_SPAN
    ):
        last = min(ref.number, first + LOG_SPAN - 1)
        query = {"address": "0x" + escrow.hex(), "topics": [topics]}
        logs += await read_logs(client.endpoints, query, first, last, _parse_logs)
    return logs


def _parse_logs(rows: Any) -> list[LoggedEvent]:
    try:
        return [_parse_log(row) for row in rows]
    except (AttributeError, KeyError, TypeError) as error:
        raise ValueError(f"a malformed log: {error}") from error


def _parse_log(row: dict[str, Any]) -> LoggedEvent:
    return LoggedEvent(
        bytes.fromhex(row["address"][2:]),
        tuple(bytes.fromhex(topic[2:]) for topic in row["topics"]),
        bytes.fromhex(row["data"][2:]),
        int(row["blockNumber"], 16),
    )


async def _block_times(chain: ChainId, numbers: list[int], client: EvmChain) -> dict[Block, int]:
    times: dict[Block, int] = {}
    try:
        for start in range(0, len(numbers), BLOCKS_PER_BATCH):
            part = numbers[start : start + BLOCKS_PER_BATCH]
            calls = [("eth_getBlockByNumber", [hex(number), False]) for number in part]
            for number, block in zip(part, await client.endpoints.batch(calls), strict=True):
                times[chain, number] = int(block["timestamp"], 16)
    except (KeyError, TypeError, ValueError) as error:
        raise RemoteFault("endpoints", Reason.MALFORMED, f"a malformed block: {error}") from error
    return times
