"""Measure a chain before deployment: its block time, finality, block hashes and price feeds."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from keeper.chain.evm.client import EvmChain
from keeper.chain.index.price_feeds import DECIMALS_SELECTOR, LATEST_ROUND
from keeper.chain.port import Call, Level
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.units import PRICE_DECIMALS

_DESCRIPTION = keccak(b"description()")[:4]
_SPAN = 1_000
"""The number of blocks over which the block time is measured."""
_ARB_SYS = "0x" + (bytes(19) + b"\x64").hex()
"""Arbitrum's system contract. Where it exists, `BLOCKHASH` does not return this chain's hashes."""
_HISTORY = "0x0000F90827F1C53a10cb7A002335175320002935"
"""The history contract of EIP-2935, which keeper/contracts/heads.vy calls."""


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


async def measure(chain: EvmChain, feeds: Sequence[bytes] = ()) -> BlockTiming:
    """Measure a chain's block timing and the age of its feeds.

    Raises:
        RemoteFault: too few endpoints answer, or they serve another chain.
    """
    for endpoint in chain.endpoints.health:
        served = int(await endpoint.rpc.call("eth_chainId"), 16)
        if served != chain.id:
            detail = f"it serves chain {served}, not {chain.id}"
            raise RemoteFault(endpoint.rpc.name, Reason.ENDPOINT_LIED, detail)
    head, final = await chain.head(), await chain.head(Level.FINAL)
    span = min(_SPAN, int(head.ref.number))
    (old,) = await chain.by_number([head.ref.number - span])
    block_ms = 1000 * (head.timestamp - old.timestamp) // max(1, span)
    has_history = await _reports_block_hashes(chain, int(old.ref.number), old.ref.hash)
    reads = [
        Call(feed, view)
        for feed in feeds
        for view in (LATEST_ROUND, DECIMALS_SELECTOR, _DESCRIPTION)
    ]
    answers = await chain.calls(reads, head.ref) if feeds else ()
    rounds, scales = answers[::3], answers[1::3]
    ages_s = {
        feed: head.timestamp - int.from_bytes(reply.output[96:128], "big")
        if reply.ok and len(reply.output) == 160
        else None
        for feed, reply in zip(feeds, rounds, strict=True)
    }
    prices = {
        feed: price
        for feed, reply, scale in zip(feeds, rounds, scales, strict=True)
        if ages_s[feed] is not None and scale.ok and len(scale.output) == 32
        for answer in (int.from_bytes(reply.output[32:64], "big", signed=True),)
        if (price := answer * 10**PRICE_DECIMALS // 10 ** scale.output[31]) > 0
    }
    names = {
        feed: reply.output[64:128].rstrip(b"\0").decode(errors="replace")  # after offset and length
        for feed, reply in zip(feeds, answers[2::3], strict=True)
        if reply.ok
    }
    final_s = head.timestamp - final.timestamp
    return BlockTiming(max(1, block_ms), final_s, has_history, ages_s, prices, names)


async def _reports_block_hashes(chain: EvmChain, number: int, block_hash: bytes) -> bool:
    """Return whether contracts on the chain read the same block hash that keepers see."""
    call = chain.endpoints.call
    if await call("eth_getCode", [_HISTORY, "latest"]) == "0x":
        return bool(await call("eth_getCode", [_ARB_SYS, "latest"]) == "0x")
    request = {"to": _HISTORY, "data": "0x" + number.to_bytes(32, "big").hex()}
    return bool(await call("eth_call", [request, "latest"]) == "0x" + block_hash.hex())
