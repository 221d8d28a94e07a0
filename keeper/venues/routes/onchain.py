"""Routes that need only the chain: Uniswap v3 and v4 paths, ERC-4626 redemption, and unwrapping.

A route sells collateral. Unless it is a plain Uniswap v3 path, its calls run in a sandbox, a
contract that holds only that collateral.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from keeper.chain.concurrent import gather
from keeper.chain.port import Call as Read
from keeper.common.abi import calldata
from keeper.venues.block_reader import BlockReader
from keeper.venues.routes.port import Route, RouteSource, Swap
from keeper.venues.swaps import uniswap_v3, uniswap_v4
from keeper.venues.swaps.uniswap_pools import read_factory, read_pools
from keeper.venues.swaps.uniswap_v3 import Dex

_NO_DEADLINE = 2**40
_SELECTOR_BYTES, _WORD_BYTES = 4, 32


@dataclass(frozen=True, slots=True)
class UniswapRoute:
    """A path through one to three Uniswap v3 pools. It needs no sandbox.

    `capacity` is the largest amount that its pools could buy when it was found.
    """

    dex: Dex
    path: bytes
    name: str = "uniswap_v3"
    capacity: int = field(default=2**256, compare=False)

    async def quote(self, sizes: Sequence[int], reader: BlockReader) -> Sequence[int]:
        """Return the quoter's results; a size above the capacity is not quoted."""
        quoted = [size for size in sizes if 0 < size <= self.capacity]
        responses = await reader(uniswap_v3.quote_reads(self.dex, self.path, quoted))
        proceeds = dict(zip(quoted, map(uniswap_v3.quoted_amount, responses), strict=True))
        return [proceeds.get(size, 0) for size in sizes]

    async def swaps(self, amount: int, sandbox: bytes, sender: bytes) -> Sequence[Swap]:
        """Return one swap of the whole balance."""
        call = uniswap_v3.swap(self.dex, self.path, amount, 0, sandbox, _NO_DEADLINE)
        # The sandbox writes its balance over the amount, which follows two offsets, the recipient,
        # and the deadline if there is one.
        amount_at = _SELECTOR_BYTES + (3 if self.dex.is_router02 else 4) * _WORD_BYTES
        return [Swap(self.path[:20], call.to, call.data, amount_at)]


@dataclass(slots=True)
class UniswapSource:
    """Finds the likely best paths; `hubs` are their possible intermediate tokens, such as WETH."""

    dex: Dex
    hubs: tuple[bytes, ...]
    _factory: bytes = b""

    async def find(
        self, sold: bytes, bought: bytes, size: int, reader: BlockReader
    ) -> Sequence[UniswapRoute]:
        """Return the paths worth quoting for sales of up to four times this size."""
        self._factory = self._factory or await read_factory(self.dex, reader)
        paths = uniswap_v3.candidate_paths(sold, bought, self.hubs)
        pools = await read_pools(self._factory, paths, reader)
        return [
            UniswapRoute(self.dex, path, capacity=capacity)
            for path, capacity in pools.shortlist(paths, 4 * size).items()
        ]


@dataclass(frozen=True, slots=True)
class UniswapV4Route:
    """A path through one to three Uniswap v4 pools. It may use the native token for the wrapped."""

    deployment: uniswap_v4.V4Deployment
    path: bytes
    name: str = "uniswap_v4"
    capacity: int = field(default=2**127 - 1, compare=False)

    async def quote(self, sizes: Sequence[int], reader: BlockReader) -> Sequence[int]:
        """Return the quoter's results; a size above the capacity is not quoted."""
        quoted = [size for size in sizes if 0 < size <= self.capacity]
        reads = [uniswap_v4.quote_read(self.deployment, self.path, size) for size in quoted]
        proceeds = dict(
            zip(quoted, map(uniswap_v3.quoted_amount, await reader(reads)), strict=True)
        )
        return [proceeds.get(size, 0) for size in sizes]

    async def swaps(self, amount: int, sandbox: bytes, sender: bytes) -> Sequence[Swap]:
        """Return a transfer of the whole balance to the router, and its swap."""
        router, first = self.deployment.router, self.path[:20]
        sold = self.deployment.wrapped if first == uniswap_v4.NATIVE else first
        transfer = calldata("transfer(address,uint256)", router, 0)
        return [
            Swap(sold, sold, transfer, _SELECTOR_BYTES + _WORD_BYTES),
            Swap(sold, router, uniswap_v4.swap_data(self.path, sandbox)),
        ]


@dataclass(frozen=True, slots=True)
class UniswapV4Source:
    """Finds the likely best paths, with both the native and the wrapped token."""

    deployment: uniswap_v4.V4Deployment
    hubs: tuple[bytes, ...]

    async def find(
        self, sold: bytes, bought: bytes, size: int, reader: BlockReader
    ) -> Sequence[UniswapV4Route]:
        """Return the paths worth quoting for sales of up to four times this size."""
        tokens, paths = (sold, bought, *self.hubs), []
        native = [uniswap_v4.NATIVE if at == self.deployment.wrapped else at for at in tokens]
        for first, last, *hubs in (native, tokens):
            paths += uniswap_v3.candidate_paths(first, last, hubs)
        pools = await uniswap_v4.read_pools(self.deployment.manager, paths, reader)
        return [
            UniswapV4Route(self.deployment, path, capacity=min(capacity, 2**127 - 1))
            for path, capacity in pools.shortlist(paths, 4 * size).items()
        ]


@dataclass(frozen=True, slots=True)
class UnwrapRoute:
    """Redeem a vault share or unwrap a token, then sell the underlying token if necessary."""

    token: bytes
    is_vault: bool
    then: UniswapRoute | None = None

    @property
    def name(self) -> str:
        """The kind of token."""
        return "erc4626" if self.is_vault else "wrapper"

    async def quote(self, sizes: Sequence[int], reader: BlockReader) -> Sequence[int]:
        """Return the proceeds. A wrapper returns its underlying token one to one."""
        if self.is_vault:
            reads = [Read(self.token, calldata("previewRedeem(uint256)", size)) for size in sizes]
            sizes = [uniswap_v3.quoted_amount(data) for data in await reader(reads)]
        return sizes if self.then is None else await self.then.quote(sizes, reader)

    async def swaps(self, amount: int, sandbox: bytes, sender: bytes) -> Sequence[Swap]:
        """Return the redemption of the whole balance, and the sale after it."""
        if self.is_vault:
            data = calldata("redeem(uint256,address,address)", 0, sandbox, sandbox)
            at = _SELECTOR_BYTES
        else:
            data = calldata("withdrawTo(address,uint256)", sandbox, 0)
            at = _SELECTOR_BYTES + _WORD_BYTES
        rest = [] if self.then is None else await self.then.swaps(0, sandbox, sender)
        return [Swap(self.token, self.token, data, at), *rest]


@dataclass(frozen=True, slots=True)
class UnwrapSource:
    """Finds ERC-4626 vaults by `asset()`, and OpenZeppelin's ERC20Wrapper by `underlying()`."""

    uniswap: UniswapSource

    async def find(
        self, sold: bytes, bought: bytes, size: int, reader: BlockReader
    ) -> Sequence[Route]:
        """Return a route through the underlying token, if `sold` has one."""
        asset, underlying = await reader(
            [Read(sold, calldata("asset()")), Read(sold, calldata("underlying()"))]
        )
        is_vault = len(asset) == _WORD_BYTES
        inner = (asset if is_vault else underlying)[12:]
        if len(inner) != 20 or not any(inner):
            return []
        unwrap = UnwrapRoute(sold, is_vault)
        if inner == bought:
            return [unwrap]
        (amount,) = await unwrap.quote([size], reader)
        paths = await self.uniswap.find(inner, bought, amount, reader) if amount else []
        return [UnwrapRoute(sold, is_vault, path) for path in paths]


def bounded(
    dex: Dex, swaps: Sequence[Swap], bought: bytes, minimum: int, to: bytes, until_s: int
) -> list[Swap]:
    """Return a route's calls, and a last one that pays `minimum` of the proceeds or reverts.

    With a SwapRouter02, that call also reverts after `until_s`. The first SwapRouter checks a
    deadline only in its own swaps, so other routes then have none.
    """
    if dex.is_router02:
        steps = [
            calldata("pull(address,uint256)", bought, minimum),
            calldata("sweepToken(address,uint256,address)", bought, minimum, to),
        ]
        data = calldata("multicall(uint256,bytes[])", until_s, steps)
        return [*swaps, Swap(bought, dex.router, data)]
    never, deadline = (seconds.to_bytes(_WORD_BYTES) for seconds in (_NO_DEADLINE, until_s))
    timed = [
        replace(swap, data=swap.data.replace(never, deadline, 1))
        if swap.target == dex.router
        else swap
        for swap in swaps
    ]
    return [*timed, Swap(bought, bought, calldata("transfer(address,uint256)", to, minimum))]


class SandboxSources:
    """Finds the on-chain routes that need the sandbox: unwrapping, and Uniswap v4."""

    def __init__(self, uniswap: UniswapSource) -> None:
        self._sources: list[RouteSource] = [UnwrapSource(uniswap)]
        if deployment := uniswap_v4.DEPLOYMENTS.get(uniswap.dex.chain):
            self._sources.append(UniswapV4Source(deployment, uniswap.hubs))

    async def find(
        self, sold: bytes, bought: bytes, size: int, reader: BlockReader
    ) -> Sequence[Route]:
        """Return the routes of each source."""
        jobs = [partial(source.find, sold, bought, size, reader) for source in self._sources]
        return [route for routes in await gather(jobs) for route in routes]
