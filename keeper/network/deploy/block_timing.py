"""Measure a chain before deployment: its block time, finality, block hashes and price feeds."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

import trio

from keeper.chain.batching import request_timeout_s
from keeper.chain.evm.client import EvmChain
from keeper.chain.identity import served_chain
from keeper.chain.port import Header, Level
from keeper.chain.rpc import Rpc
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import ChainId, feed_price_e8
from keeper.transactions.sessions.session import Session
from keeper.venues.close_contract import CREATE2_DEPLOYER

ROUND_TYPES = ("uint80", "int256", "uint256", "uint256", "uint80")
_MAX_DESCRIPTION_BYTES = 64
"""Messages quote a feed's description, whose length the feed chooses."""
_CHAIN_ID_TIMEOUT_S = 10.0
"""A request to one chosen endpoint does not get the timeout of the chain's client."""
_MAX_GAP_S = 5.0
"""The time between the reads of the final block and the head counts as time to finality. After a
longer gap, such as a rate limit's pause, both are read again."""
_SPAN = 1_000
"""The number of blocks over which the block time is measured."""
_ARB_SYS = "0x" + (bytes(19) + b"\x64").hex()
"""Arbitrum's system contract. Where it exists, `BLOCKHASH` does not return this chain's hashes."""
_HISTORY = "0x0000F90827F1C53a10cb7A02335B175320002935"
"""The history contract of EIP-2935, which keeper/contracts/heads.vy calls."""
BLOCKHASH_BLOCKS = 256
"""Without that contract, contracts can read the hashes of only this many recent blocks."""


@dataclass(frozen=True, slots=True)
class BlockTiming:
    """A chain's block time, its finality delay, and whether contracts can read block hashes.

    `feed_age_s` is the age of each feed's last update, or None if the address is not a feed.
    `prices_e8` has the price of each feed that reports a positive one, in 10**-8 dollars.
    """

    block_ms: int
    final_s: int
    has_block_history: bool = True
    feed_age_s: Mapping[bytes, int | None] = field(default_factory=dict)
    prices_e8: Mapping[bytes, int] = field(default_factory=dict)
    descriptions: Mapping[bytes, str] = field(default_factory=dict)
    """The name that each feed gives itself, if it has one."""
    untimed_feeds: frozenset[bytes] = frozenset()
    """The feeds whose last round gives no time of observation before that of its publication."""
    decimals: Mapping[bytes, int] = field(default_factory=dict)
    has_deployment_proxy: bool = True


async def measure(session: Session, place: ChainId, feeds: Sequence[bytes] = ()) -> BlockTiming:
    """Measure a chain's block timing and the age of its feeds.

    Raises:
        RemoteFault: too few endpoints answer, or they serve another chain.
    """
    await session.read(place, _check_every_endpoint)
    chain, step = session.chain(place), partial(session.step, chain=place)
    # The feeds are read first, so that no age is negative.
    updated, prices, names, untimed, decimals = await _read_feeds(session.rpc(place), feeds)
    proxy = await session.rpc(place).call("eth_getCode", ["0x" + CREATE2_DEPLOYER.hex(), "latest"])
    final, head = await session.read(place, _final_and_head)
    span = min(_SPAN, int(head.ref.number))
    (old,) = await step(partial(chain.by_number, [head.ref.number - span]))
    block_ms = 1000 * (head.timestamp - old.timestamp) // max(1, span)
    depth = head.ref.number - final.ref.number
    has_history = await step(
        partial(_reports_block_hashes, chain, int(old.ref.number), old.ref.hash, depth)
    )
    ages_s = {feed: head.timestamp - updated[feed] if feed in updated else None for feed in feeds}
    final_s = head.timestamp - final.timestamp
    return BlockTiming(
        max(1, block_ms),
        final_s,
        has_history,
        ages_s,
        prices,
        names,
        untimed,
        decimals,
        proxy != "0x",
    )


async def _final_and_head(chain: EvmChain, repeats: int = 2) -> tuple[Header, Header]:
    """Read the head last, so that a node that begins to lag cannot lengthen the finality."""
    final = await chain.head(Level.FINAL)
    read_at = trio.current_time()
    head = await chain.head()
    if repeats and trio.current_time() - read_at >= _MAX_GAP_S:
        return await _final_and_head(chain, repeats - 1)
    if head.ref.number < final.ref.number:
        raise RemoteFault("endpoints", Reason.MISSING_BLOCK, "the head is behind the final block")
    return final, head


async def _check_every_endpoint(chain: EvmChain) -> None:
    """Require that each endpoint answers with the chain's id, because a plan names them all."""
    for endpoint in chain.endpoints.health:
        token = request_timeout_s.set(_CHAIN_ID_TIMEOUT_S)
        try:
            await served_chain(endpoint.rpc)
        finally:
            request_timeout_s.reset(token)


async def _read_feeds(
    rpc: Rpc, feeds: Sequence[bytes]
) -> tuple[
    dict[bytes, int], dict[bytes, int], dict[bytes, str], frozenset[bytes], dict[bytes, int]
]:
    """Return the feeds' update times, positive prices, descriptions, untimed ones and decimals."""
    from keeper.chain.trio_web3 import call_getter, plain_web3  # web3 is slow to import

    w3 = plain_web3(rpc)
    updated, prices, names, untimed, scales = {}, {}, {}, set(), {}
    for feed in dict.fromkeys(feeds):
        latest = await call_getter(w3, feed, "latestRoundData", *ROUND_TYPES)
        if latest is None:
            continue
        _, answer, started, updated[feed], _ = latest
        if started >= updated[feed]:
            untimed.add(feed)
        decimals = await call_getter(w3, feed, "decimals", "uint8")
        if decimals is not None:
            scales[feed] = decimals
            if (price := feed_price_e8(answer, decimals)) > 0:
                prices[feed] = price
        name = await call_getter(w3, feed, "description", "bytes")  # it may not be valid UTF-8
        if name is not None:
            names[feed] = name[:_MAX_DESCRIPTION_BYTES].decode(errors="replace")
    return updated, prices, names, frozenset(untimed), scales


async def _reports_block_hashes(
    chain: EvmChain, number: int, block_hash: bytes, finality_depth: int
) -> bool:
    """Return whether contracts can read a final block's hash, and the same one as keepers."""
    call = chain.endpoints.call
    if await call("eth_getCode", [_HISTORY, "latest"]) == "0x":
        is_arbitrum = await call("eth_getCode", [_ARB_SYS, "latest"]) != "0x"
        return not is_arbitrum and finality_depth < BLOCKHASH_BLOCKS
    request = {"to": _HISTORY, "data": "0x" + number.to_bytes(32, "big").hex()}
    return bool(await call("eth_call", [request, "latest"]) == "0x" + block_hash.hex())
