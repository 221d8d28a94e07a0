"""Follow the branch with the most work across untrusted Bitcoin-family full nodes (daemons).

getbestblockhash ─▶ find the fork point ─▶ validate headers in batches ─▶ adopt if more work
getblock         ─▶ verify every transaction against the proven header

A request without an answer is repeated alone, and the headers before a lasting failure are kept.
Daemons show ids in reverse byte order, which `[::-1]` converts.
"""

import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import partial
from typing import Any

import structlog
import trio

from keeper.chain.batching import MAX_BATCH
from keeper.chain.bitcoin.blocks import BitcoinBlock, read_block
from keeper.chain.bitcoin.headers import RETARGET_BLOCKS, BitcoinHeader, Branch
from keeper.chain.bitcoin.networks import BitcoinNetwork
from keeper.chain.bitcoin.retry import with_retries
from keeper.chain.bitcoin.transactions import Outpoint
from keeper.chain.concurrent import gather
from keeper.chain.endpoints import Endpoints
from keeper.chain.http import HttpRpc
from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.rpc import Request, Rpc, RpcError, endpoint_down, malformed
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.timing.clock import CLOCK

log = structlog.get_logger(__name__)


HEADERS_PER_ROUND = 500
"""The headers requested at once, in several batches: 40 KB, or 0.2 s of Litecoin's scrypt."""
ATTEMPT_S = 20.0
"""The timeout of one request or batch: a daemon may flush its disk, and a block has megabytes."""
_RPC_ALREADY_MINED, _RPC_UNKNOWN_TRANSACTION = -27, -5
"""RPC error codes: the transaction is already mined; the transaction is unknown."""
_RPC_OUT_OF_RANGE = -8
_CONFIGURATION_FAULTS = (Reason.REFUSED, Reason.UNTRUSTED_ROOT)
"""The reasons for a wrong password, and for a wrong chain or pin."""


def _decode_hex(rpc: Rpc, text: Any) -> bytes:
    try:
        return bytes.fromhex(text)
    except (TypeError, ValueError) as error:
        raise malformed(rpc.name, "the result is not hexadecimal") from error


def amount_of(value: Any) -> int:
    """Convert a daemon's decimal amount, with eight decimals, to base units."""
    return int(Decimal(str(value)) * 10**8)


class Daemons:
    """The validated headers of a chain, and access to its blocks.

    Args:
        network: the consensus rules.
        urls: at least one daemon.
        trusted: the height of the first trusted header and the headers; None for genesis.
        clock: returns unix seconds.
        on_adopted: receives the first height and the headers that replace the branch from there.
    """

    def __init__(
        self,
        network: BitcoinNetwork,
        urls: Sequence[str],
        trusted: tuple[int, Sequence[BitcoinHeader]] | None = None,
        clock: Callable[[], float] = CLOCK.unix,
        on_adopted: Callable[[int, Sequence[BitcoinHeader]], None] = lambda first, headers: None,
    ) -> None:
        first, headers = trusted or (0, [BitcoinHeader.of(network.genesis)])
        self.network, self._clock = network, clock
        self.endpoints = Endpoints([HttpRpc(url) for url in urls], attempt_s=ATTEMPT_S)
        self.branch = Branch(network, first, headers)
        self._heights = {header.id: first + at for at, header in enumerate(headers)}
        self._on_adopted, self._syncing = on_adopted, trio.Lock()
        self._logged_faults: dict[int, Reason] = {}
        """The current fault of each failing daemon, by its position. Only a change is logged."""
        self.catching_up_to: int | None = None
        """A daemon's height during a catch-up of more than one round."""
        self.configuration_error = ""
        """A refused password or a foreign chain, while no daemon works."""

    async def sync(self) -> None:
        """Fetch the new headers of every daemon that answers. Cancellation keeps the progress.

        Raises:
            RemoteFault: every daemon failed, timed out or sent an invalid header.
        """
        faults: list[RemoteFault] = []
        async with self._syncing:
            for at, endpoint in enumerate(self.endpoints.health):
                if (fault := await self._sync_with(endpoint.rpc)) is None:
                    self._logged_faults.pop(at, None)
                    continue
                faults.append(fault)
                if self._logged_faults.get(at) is not fault.reason:
                    self._logged_faults[at] = fault.reason
                    log.warning("bitcoin_daemon_failed", ledger=self.network.name, error=str(fault))
        if len(faults) == len(self.endpoints.health):
            lasting = [fault for fault in faults if fault.reason in _CONFIGURATION_FAULTS]
            self.configuration_error = str(lasting[0]) if lasting else ""
            raise (lasting or faults)[0]
        self.catching_up_to, self.configuration_error = None, ""

    async def _sync_with(self, rpc: Rpc) -> RemoteFault | None:
        """Fetch one daemon's new headers, and return its fault if it fails."""
        try:
            await self._follow(rpc)
        except RemoteFault as fault:
            return _explained(fault)
        return None

    async def _follow(self, rpc: Rpc) -> None:
        # The first request is not repeated, so that a dead daemon delays the others only once.
        best = await _with_timeout(rpc, partial(rpc.call, "getbestblockhash"))
        if _decode_hex(rpc, best)[::-1] in self._heights:
            return
        daemon_height = await _read(rpc, "getblockcount")
        if type(daemon_height) is not int:
            raise malformed(rpc.name, "getblockcount did not return an integer")
        fork = await self._fork_point(rpc, min(daemon_height, self.branch.height))
        candidate = self.branch.fork(fork)
        while candidate.height < daemon_height:
            heights = range(
                candidate.height + 1, min(daemon_height, candidate.height + HEADERS_PER_ROUND) + 1
            )
            if heights[-1] < daemon_height:
                self.catching_up_to = daemon_height
            raws, fault = await _fetch_headers(rpc, heights)
            await trio.to_thread.run_sync(self._extend, rpc, candidate, raws)
            if candidate.work_since(fork) > self.branch.work_since(fork):
                self._adopt(candidate, fork)
                fork, self.configuration_error = candidate.height, ""
            if fault is not None:
                raise fault
            if candidate.height < daemon_height and candidate.height // HEADERS_PER_ROUND % 20 == 0:
                log.info(
                    "bitcoin_headers",
                    ledger=self.network.name,
                    height=candidate.height,
                    of=daemon_height,
                )

    def _adopt(self, other: Branch, fork: int) -> None:
        """Switch to a copy of a branch that has more work above the fork point."""
        for height in range(fork + 1, self.branch.height + 1):
            del self._heights[self.branch.at(height).id]
        self.branch = other.fork(other.height)
        added = [other.at(height) for height in range(fork + 1, other.height + 1)]
        self._heights.update({header.id: at for at, header in enumerate(added, fork + 1)})
        self._on_adopted(fork + 1, added)

    def _extend(self, rpc: Rpc, branch: Branch, raws: Sequence[bytes]) -> None:
        for raw in raws:
            try:
                branch.add(raw, int(self._clock()))
            except ValueError as error:
                detail = f"block {branch.height + 1}: {error}"
                raise RemoteFault(rpc.name, Reason.BAD_PROOF, detail) from error

    async def _fork_point(self, rpc: Rpc, height: int) -> int:
        """Return the highest block that a daemon's chain has in common with ours."""
        step = 1
        while True:
            block_id = _decode_hex(rpc, await _read(rpc, "getblockhash", height))[::-1]
            if self._heights.get(block_id) == height:
                return height
            if height == self.branch.first:
                detail = (
                    f"its block {height} is 0x{block_id[::-1].hex()}, so it follows another chain"
                )
                raise RemoteFault(rpc.name, Reason.UNTRUSTED_ROOT, detail)
            height, step = max(self.branch.first, height - step), 2 * step

    def height_of(self, block: bytes) -> int | None:
        """Return the height of a block of the present chain, by its id."""
        return self._heights.get(block)

    def prune(self, height: int) -> None:
        """Drop headers far below a final height."""
        if self._syncing.locked():
            return  # the running sync holds a copy of the branch; the next call drops them
        for header in self.branch.prune(height):
            self._heights.pop(header.id, None)

    async def blocks(self, heights: Sequence[int]) -> list[BitcoinBlock]:
        """Return the verified blocks at these heights, up to the first one that cannot be read.

        Raises:
            RemoteFault: no daemon has the first block, or the returned block is invalid.
        """
        blocks, fault = await _read_until_failure(
            [partial(self._block, height) for height in heights]
        )
        if fault is not None and not blocks:
            raise fault
        return blocks

    async def _block(self, height: int) -> BitcoinBlock:
        header = self.branch.at(height)

        async def fetch(rpc: Rpc) -> BitcoinBlock:
            raw = _decode_hex(rpc, await rpc.call("getblock", [header.id[::-1].hex(), 0]))
            try:
                return await trio.to_thread.run_sync(read_block, self.network, height, header, raw)
            except ValueError as error:
                raise RemoteFault(rpc.name, Reason.BAD_PROOF, str(error)) from error

        return await self.endpoints.first_answer(fetch)

    async def is_in_mempool(self, txid: bytes) -> bool:
        """Return whether a transaction is in a daemon's mempool.

        Raises:
            RemoteFault: no daemon responds.
        """

        async def fetch(rpc: Rpc) -> bool:
            try:
                await rpc.call("getmempoolentry", [txid[::-1].hex()])
            except RpcError as error:
                if error.code != _RPC_UNKNOWN_TRANSACTION:
                    raise
                return False
            return True

        return await self._first_answer(fetch)

    async def is_spent(self, coin: Outpoint, height: int) -> bool:
        """Return whether a mined transaction has spent an output of a block up to `height`.

        Raises:
            RemoteFault: no daemon that has this block answers.
        """

        async def fetch(rpc: Rpc) -> bool:
            count = await rpc.call("getblockcount")
            if type(count) is not int or count < height:  # a syncing daemon lacks the output
                raise endpoint_down(rpc.name, f"it has not reached block {height:,} yet")
            return await rpc.call("gettxout", [coin.txid[::-1].hex(), coin.index, False]) is None

        return await self._first_answer(fetch)

    async def _first_answer[T](self, fetch: Callable[[Rpc], Awaitable[T]]) -> T:
        return await with_retries(partial(self.endpoints.first_answer, fetch))

    async def send(self, raw: bytes) -> None:
        """Broadcast a transaction to every daemon.

        Raises:
            RemoteFault: TX_REFUSED with the last error, if no daemon accepts it.
        """
        accepted, last_error = False, ""
        for endpoint in self.endpoints.health:
            try:
                with trio.fail_after(ATTEMPT_S):
                    await endpoint.rpc.call("sendrawtransaction", [raw.hex()])
                accepted = True
            except RpcError as error:
                accepted, last_error = accepted or error.code == _RPC_ALREADY_MINED, error.message
            except (RemoteFault, trio.TooSlowError) as error:
                last_error = str(error)
        if not accepted:
            raise RemoteFault("daemons", Reason.TX_REFUSED, last_error)


def _explained(fault: RemoteFault) -> RemoteFault:
    """Reword an authentication error, which for a daemon concerns a password and not an API key."""
    if isinstance(fault, RpcError) and fault.refusal is EndpointRefusal.KEY:
        detail = (
            "the daemon refuses the user name or password; correct them in this chain's rpc,"
            " or check the daemon's rpcallowip"
        )
        return RemoteFault(fault.culprit, Reason.REFUSED, detail)
    return fault


async def _with_timeout[T](rpc: Rpc, request: Callable[[], Awaitable[T]]) -> T:
    with trio.move_on_after(ATTEMPT_S):
        return await request()
    raise endpoint_down(rpc.name, f"no answer within {ATTEMPT_S:.0f} s")


async def _read(rpc: Rpc, method: str, *params: Any) -> Any:
    return await with_retries(partial(_with_timeout, rpc, partial(rpc.call, method, params)))


async def _batch_or_raise(rpc: Rpc, requests: Sequence[Request]) -> list[Any]:
    results = await _with_timeout(rpc, partial(rpc.batch, requests))
    for result in results:
        if isinstance(result, RpcError):
            raise result
    return results


async def _read_until_failure[T](
    reads: Sequence[Callable[[], Awaitable[T]]],
) -> tuple[list[T], RemoteFault | None]:
    """Return the results up to the first read that keeps failing, and that read's fault.

    All reads start at once. Failed ones are repeated one at a time, to relieve the daemon.
    """
    answers: dict[int, T] = {}

    async def attempt(at: int) -> None:
        with suppress(RemoteFault):
            answers[at] = await reads[at]()

    await gather([partial(attempt, at) for at in range(len(reads))])
    results: list[T] = []
    for at, read in enumerate(reads):
        try:
            results.append(answers[at] if at in answers else await with_retries(read))
        except RemoteFault as fault:
            return results, fault
    return results, None


async def _read_batches(
    rpc: Rpc, requests: Sequence[Request]
) -> tuple[list[Any], RemoteFault | None]:
    batches = [requests[at : at + MAX_BATCH] for at in range(0, len(requests), MAX_BATCH)]
    answers, fault = await _read_until_failure(
        [partial(_batch_or_raise, rpc, batch) for batch in batches]
    )
    return [result for answer in answers for result in answer], fault


async def _fetch_headers(
    rpc: Rpc, heights: Sequence[int]
) -> tuple[list[bytes], RemoteFault | None]:
    """Return the headers at these heights, or the first ones and the fault that ended them."""
    ids, id_fault = await _read_batches(rpc, [("getblockhash", [height]) for height in heights])
    raws, fault = await _read_batches(rpc, [("getblockheader", [id_, False]) for id_ in ids])
    return [_decode_hex(rpc, raw)[:80] for raw in raws], fault or id_fault


def checked_pin(height: int, pin: str) -> str:
    """Return the id of a start block after genesis, in the form that daemons use.

    Raises:
        ValueError: the height does not start a difficulty period, or the pin is not a block id.
    """
    if height % RETARGET_BLOCKS:
        raise ValueError(f"start block {height} is not a multiple of {RETARGET_BLOCKS}")
    block_id = pin.strip().lower().removeprefix("0x")
    if not re.fullmatch("[0-9a-f]{64}", block_id):
        raise ValueError(
            f"pin must be the id of start block {height} in 64 hex digits, not {pin!r}"
        )
    return block_id


async def _check_pin(network: BitcoinNetwork, rpc: Rpc, height: int, pin: str) -> None:
    """Raise a `RemoteFault` unless the daemon has the pinned block at this height."""
    if _decode_hex(rpc, await _read(rpc, "getblockhash", 0))[::-1] != network.genesis_id:
        detail = f"it serves another ledger than {network.name}"
        raise RemoteFault(rpc.name, Reason.UNTRUSTED_ROOT, detail)
    try:
        actual = _decode_hex(rpc, await _read(rpc, "getblockhash", height))[:32].hex()
    except RpcError as error:
        if error.code != _RPC_OUT_OF_RANGE:
            raise
        detail = f"its chain ends below start_block {height}, so the pin cannot be checked yet"
        raise RemoteFault(rpc.name, Reason.MISSING_BLOCK, detail) from error
    if actual == pin:
        return
    detail = f"wrong pin: start_block {height} is {actual} on this daemon, but the pin is {pin}"
    with suppress(RemoteFault):
        header = await _read(rpc, "getblockheader", pin, True)
        if isinstance(header, dict) and type(header.get("height")) is int:
            detail += f", which is block {header['height']}"
    raise RemoteFault(rpc.name, Reason.UNTRUSTED_ROOT, detail)


async def trusted_headers(
    network: BitcoinNetwork, urls: Sequence[str], height: int, pin: str
) -> tuple[int, list[BitcoinHeader]]:
    """Return the height of the pinned header's parent, and both headers.

    Raises:
        RemoteFault: no daemon has the pinned block at this height.
        ValueError: the height is not the start of a difficulty period, or the pin is malformed.
    """
    if height == 0:
        return 0, [BitcoinHeader.of(network.genesis)]
    pin = checked_pin(height, pin)
    endpoints = Endpoints([HttpRpc(url) for url in urls], attempt_s=ATTEMPT_S)

    async def fetch(rpc: Rpc) -> list[BitcoinHeader]:
        await _check_pin(network, rpc, height, pin)
        raw = _decode_hex(rpc, await _read(rpc, "getblockheader", pin, False))
        last = BitcoinHeader.of(raw[:80])
        before = _decode_hex(
            rpc, await _read(rpc, "getblockheader", last.parent[::-1].hex(), False)
        )
        headers = [BitcoinHeader.of(before[:80]), last]
        if last.id[::-1].hex() != pin or headers[0].id != last.parent:
            raise RemoteFault(rpc.name, Reason.UNTRUSTED_ROOT, "the block does not match the pin")
        return headers

    try:
        return height - 1, await endpoints.first_answer(fetch)
    except RpcError as error:
        raise _explained(error) from None
    finally:
        await endpoints.aclose()
