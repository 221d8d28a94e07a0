"""Uniswap v4 deployments, quotes and swaps, and the liquidity of its pools.

Only pools without hooks, with the fees and tick spacings of Uniswap v3, are used. A path is
therefore encoded like one of v3, with `NATIVE` for the native token.

One contract holds the tokens of all pools, so a pool's balance cannot be read. It is computed from
the liquidity at the pool's next ticks. A quote within that balance crosses no other tick.

Sources: `StateLibrary.sol` of @uniswap/v4-core, `V4Router.sol` and `V4Quoter.sol` of
@uniswap/v4-periphery 1.0.3, and `Dispatcher.sol` of @uniswap/universal-router 2.0.0.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from eth_abi.abi import encode

from keeper.chain.concurrent import gather
from keeper.chain.port import Call as Read
from keeper.common.abi import address, calldata
from keeper.common.hashing import keccak
from keeper.venues.swaps.uniswap_pools import Hop, Pools, PoolSide, Reader, hops_of

NATIVE = bytes(20)
TICK_SPACINGS = {100: 1, 500: 10, 3_000: 60, 10_000: 200}
"""By fee in ppm."""
WINDOW_TICKS, MAX_TICKS = 2_048, 256
"""A pool's balance counts liquidity within 20 % of its price, up to this many initialized ticks.
Any account can initialize ticks, and each costs gas to read and to cross."""

_POOLS_SLOT, _LIQUIDITY, _TICKS, _TICK_BITMAP = 6, 3, 4, 5
"""The pool manager's storage: the slot of its pools, and offsets within one pool."""
_WRAP_ETH, _UNWRAP_WETH, _V4_SWAP = 0x0B, 0x0C, 0x10
_SWAP_EXACT_IN, _SETTLE, _TAKE = 0x07, 0x0B, 0x0E
_ROUTER_ITSELF, _WHOLE_BALANCE, _OPEN_DELTA = (2).to_bytes(20), 1 << 255, 0
_PATH_KEYS = "(address,uint24,int24,address,bytes)[]"


@dataclass(frozen=True, slots=True)
class V4Deployment:
    """The PoolManager, the V4Quoter, version 2.0 of the Universal Router, and that one's WETH."""

    manager: bytes
    quoter: bytes
    router: bytes
    wrapped: bytes


_ADDRESSES = {
    1: (
        "0x000000000004444c5dc75cb358380d2e3de08a90",
        "0x52f0e24d1c21c8a0cb1e5a5dd6198556bd9e1203",
        "0x66a9893cc07d91d95644aedd05d03f95e1dba8af",
        "0xc02aaa39b223fe8d0a0e5c4f27ead9083c756cc2",
    ),
    10: (
        "0x9a13f98cb987694c9f086b1f5eb990eea8264ec3",
        "0x1f3131a13296fb91c90870043742c3cdbff1a8d7",
        "0x851116d9223fabed8e56c0e6b8ad0c31d98b3507",
        "0x4200000000000000000000000000000000000006",
    ),
    56: (
        "0x28e2ea090877bf75740558f6bfb36a5ffee9e9df",
        "0x9f75dd27d6664c475b90e105573e550ff69437b0",
        "0x1906c1d672b88cd1b9ac7593301ca990f94eae07",
        "0xbb4cdb9cbd36b01bd1cbaebf2de08d9173bc095c",
    ),
    137: (
        "0x67366782805870060151383f4bbff9dab53e5cd6",
        "0xb3d5c3dfc3a7aebff71895a7191796bffc2c81b9",
        "0x1095692a6237d83c6a72f3f5efedb9a670c49223",
        "0x0d500b1d8e8ef31e21c99d1db9a6444d3adf1270",
    ),
    8453: (
        "0x498581ff718922c3f8e6a244956af099b2652b2b",
        "0x0d5e0f971ed27fbff6c2837bf31316121532048d",
        "0x6ff5693b99212da76ad316178a184ab56d299b43",
        "0x4200000000000000000000000000000000000006",
    ),
    42161: (
        "0x360e68faccca8ca495c1b759fd9eee466db9fb32",
        "0x3972c00f7ed4885e145823eb7c655375d275a1c5",
        "0xa51afafe0263b40edaef0df8781ea9aa03e381a3",
        "0x82af49447d8a07e3bd95bd0d56f35241523fbab1",
    ),
    43114: (
        "0x06380c0e0912312b5150364b9dc4542ba0dbbc85",
        "0xbe40675bb704506a3c2ccfb762dcfd1e979845c2",
        "0x94b75331ae8d42c1b61065089b7d48fe14aa73b7",
        "0xb31f66aa3c1e785363f0875a1b74e27b85fd66c7",
    ),
    59144: (
        "0x248083fb965359d82b06c1f5322480dcfc1ad857",
        "0x2c125569c0bee20a66e33e5491c552b37ebd9934",
        "0x661e93cca42afacb172121ef892830ca3b70f08d",
        "0xe5d7c2a44ffddf6b295a15c148167daaaf5cf34f",
    ),
}
DEPLOYMENTS = {chain: V4Deployment(*map(address, row)) for chain, row in _ADDRESSES.items()}
"""By chain id, from @uniswap/sdk-core 7.19.4 and @uniswap/universal-router-sdk 5.13.0."""


def _path_keys(path: bytes) -> list[tuple[Any, ...]]:
    return [(bought, fee, TICK_SPACINGS[fee], bytes(20), b"") for _, bought, fee in hops_of(path)]


def quote_read(deployment: V4Deployment, path: bytes, size: int) -> Read:
    """Return the read that quotes the proceeds of a size below 2**127."""
    signature = f"quoteExactInput((address,{_PATH_KEYS},uint128))"
    return Read(deployment.quoter, calldata(signature, (path[:20], _path_keys(path), size)))


def swap_data(path: bytes, recipient: bytes) -> bytes:
    """Return the router's call that sells its own balance along a path, with no minimum.

    At either end of the path, the router converts between the native and the wrapped token.
    """
    sold, bought = path[:20], path[-20:]
    taker = _ROUTER_ITSELF if bought == NATIVE else recipient
    arguments = [
        encode(["address", "uint256", "bool"], [sold, _WHOLE_BALANCE, False]),
        encode(
            [f"(address,{_PATH_KEYS},uint128,uint128)"], [(sold, _path_keys(path), _OPEN_DELTA, 0)]
        ),
        encode(["address", "address", "uint256"], [bought, taker, _OPEN_DELTA]),
    ]
    actions = bytes([_SETTLE, _SWAP_EXACT_IN, _TAKE])
    commands = {_V4_SWAP: encode(["bytes", "bytes[]"], [actions, arguments])}
    if sold == NATIVE:
        commands = {_UNWRAP_WETH: encode(["address", "uint256"], [_ROUTER_ITSELF, 0]), **commands}
    if bought == NATIVE:
        commands[_WRAP_ETH] = encode(["address", "uint256"], [recipient, _WHOLE_BALANCE])
    return calldata("execute(bytes,bytes[])", bytes(commands), list(commands.values()))


def state_reads(manager: bytes, hop: Hop) -> list[Read]:
    """Return the reads of the words whose lowest bits are a pool's price and its liquidity."""
    slots = (_pool_slot(hop) + offset for offset in (0, _LIQUIDITY))
    return [Read(manager, calldata("extsload(bytes32)", slot.to_bytes(32))) for slot in slots]


async def read_pools(manager: bytes, paths: Iterable[bytes], reader: Reader) -> Pools:
    """Read the pools of some paths, in up to three round trips."""
    hops = list(dict.fromkeys(hop for path in paths for hop in hops_of(path)))
    slots = [_pool_slot(hop) + offset for hop in hops for offset in (0, _LIQUIDITY)]
    words = await _load(manager, slots, reader)
    states = zip(hops, words[::2], words[1::2], strict=True)
    found = {hop: (slot0, liquidity) for hop, slot0, liquidity in states if slot0}
    sides = await gather(
        [partial(_read_side, manager, hop, *state, reader) for hop, state in found.items()]
    )
    return Pools(dict(zip(found, sides, strict=True)))


async def _read_side(
    manager: bytes, hop: Hop, slot0: int, liquidity: int, reader: Reader
) -> PoolSide:
    """Return a pool's side with the balance that it pays within the window of ticks."""
    (sold, bought, fee), pool = hop, _pool_slot(hop)
    root_x96, tick, spacing = slot0 % 2**160, _signed(slot0 >> 160, 24), TICK_SPACINGS[fee]
    # Selling the token with the lower address lowers the tick. Ticks are counted in spacings.
    step, current = (-1 if sold < bought else 1), tick // spacing
    window = range(current + (step > 0), current + step * (WINDOW_TICKS // spacing + 1), step)
    positions = sorted({index >> 8 for index in window})
    slots = [_entry_slot(position, pool + _TICK_BITMAP) for position in positions]
    bitmap = dict(zip(positions, await _load(manager, slots, reader), strict=True))
    ticks = [i * spacing for i in window if bitmap[i >> 8] >> (i & 255) & 1][:MAX_TICKS]
    infos = await _load(manager, [_entry_slot(at, pool + _TICKS) for at in ticks], reader)
    changes = {at: step * _signed(info >> 128, 128) for at, info in zip(ticks, infos, strict=True)}
    if len(ticks) < MAX_TICKS:
        changes.setdefault(window[-1] * spacing, 0)
    return PoolSide.at(hop, root_x96, liquidity, _balance(root_x96, liquidity, changes, step))


def _balance(root_x96: int, liquidity: int, changes: Mapping[int, int], step: int) -> int:
    """Return what a pool pays until its price has passed some ticks, which change its liquidity."""
    root, balance = (root_x96 / 2**96) ** -step, 0.0
    for tick, change in changes.items():
        next_root = 1.0001 ** (-step * tick / 2)
        balance += liquidity * (root - next_root)
        root, liquidity = next_root, liquidity + change
    return max(0, int(balance))


async def _load(manager: bytes, slots: Sequence[int], reader: Reader) -> list[int]:
    """Return the manager's storage at some slots; zeros if it does not answer."""
    if not slots:
        return []
    keys = [(slot % 2**256).to_bytes(32) for slot in slots]
    (data,) = await reader([Read(manager, calldata("extsload(bytes32[])", keys))])
    return [int.from_bytes(data[32 * at : 32 * at + 32]) for at in range(2, len(slots) + 2)]


def _pool_slot(hop: Hop) -> int:
    tokens, fee = hop[:2], hop[2]
    key = (*(int.from_bytes(token) for token in sorted(tokens)), fee, TICK_SPACINGS[fee], 0)
    pool_id = keccak(b"".join(field.to_bytes(32) for field in key))
    return _entry_slot(int.from_bytes(pool_id), _POOLS_SLOT)


def _entry_slot(key: int, mapping_slot: int) -> int:
    """Return the storage slot of an entry of a Solidity mapping."""
    return int.from_bytes(keccak(b"".join((n % 2**256).to_bytes(32) for n in (key, mapping_slot))))


def _signed(word: int, bits: int) -> int:
    """Return the lowest bits of a word as a signed number."""
    return (word + (1 << bits - 1)) % (1 << bits) - (1 << bits - 1)
