"""A fork on which any account acts without its key.

The keeper has its real address there, with its real gas, funds and orders. Its transactions carry
no signature, so no real chain accepts them. The fork sends their fields by impersonation, and
translates between the keeper's hash of each and anvil's.
"""

import json
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from keeper.bridges.port import BridgeCall
from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.codec import to_hex
from keeper.chain.rpc import Request, RpcError
from keeper.common.abi import calldata
from keeper.common.chains.facts import ChainTraits, crash_fee
from keeper.common.errors import LocalError
from keeper.common.formatting import chain_name
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.timing.clock import CLOCK
from keeper.devnet.chains import Anvil, AnvilSpec, run_anvil
from keeper.devnet.drill.guard.gateway import ForkGateway
from keeper.devnet.flaky_rpc.provider import serve
from keeper.devnet.reaper import RegisterChild
from keeper.transactions.sessions.session import Session
from keeper.transactions.signing.signer import unsigned_of

BLOCK_MS = 1_000
"""Anvil copies its state for each block, so faster blocks would need much memory."""
REQUEST_TIMEOUT_S = 120.0
"""A fork answers only after it has fetched each new slot, within the endpoint's rate limit."""
_FIRST_BLOCKS = 8
"""After this many blocks, the fee history and the finalized block are the fork's own."""
_SPARE_WEI = 10**24
_FLAGS = (
    "--no-rate-limit", "--no-storage-caching", "--no-cors", "--auto-impersonate",
    "--disable-min-priority-fee", "--timeout", "300000",
)  # fmt: skip


class KeylessFork:
    """One fork as an `Rpc`. It takes every raw transaction to be that of the account `keeper`."""

    def __init__(self, anvil: Anvil, gateway: ForkGateway, keeper: bytes) -> None:
        self.anvil, self.gateway, self.chain, self._keeper = anvil, gateway, anvil.chain, keeper
        self.name = f"the fork of {chain_name(self.chain)}"
        self.sent: dict[str, str] = {}
        """The keeper's raw transactions by their hashes."""
        self._anvil_hashes: dict[str, str] = {}
        self._lock = trio.StrictFIFOLock()

    def client(self) -> EvmChain:
        """Return a new client, as a standalone keeper has it."""
        return EvmChain(
            self.chain, [self], attempt_s=REQUEST_TIMEOUT_S, failover=True, trust_headers=True
        )

    async def run(self) -> None:
        """Do nothing, because anvil owns the connection."""

    aclose = run

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Return the result of one call."""
        (result,) = await self.batch([(method, params)])
        if isinstance(result, RpcError):
            raise result
        return result

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Make calls one at a time, which a fork requires, and with no other client's between."""
        results = []
        async with self._lock:
            for method, params in requests:
                try:
                    is_send = method == "eth_sendRawTransaction"
                    results.append(
                        await (self._send(*params) if is_send else self._ask(method, params))
                    )
                except RpcError as error:
                    results.append(error)
        return results

    async def _ask(self, method: str, params: Sequence[Any]) -> Any:
        params = [self._anvil_hashes.get(one, one) if type(one) is str else one for one in params]
        text = json.dumps(await self.anvil.rpc.call(method, params))
        for own, anvils in self._anvil_hashes.items():
            text = text.replace(anvils, own)
        return json.loads(text)

    async def _send(self, raw: str) -> str:
        encoded = bytes.fromhex(raw[2:])
        name, sent = to_hex(keccak(encoded)), unsigned_of(encoded)
        numbers = {"nonce": sent.nonce, "gas": sent.gas, "value": sent.value}
        numbers |= {"maxFeePerGas": sent.offer.max_fee, "maxPriorityFeePerGas": sent.offer.tip}
        request = {"from": to_hex(self._keeper), "to": to_hex(sent.to), "data": to_hex(sent.data)}
        request |= {field: hex(number) for field, number in numbers.items()}
        self._anvil_hashes[name] = await self.anvil.rpc.call("eth_sendTransaction", [request])
        self.sent[name] = raw
        return name

    async def view(self, to: bytes, signature: str, *values: Any) -> bytes:
        """Return the output of a view, which is empty if it reverts."""
        call = {"to": to_hex(to), "data": to_hex(calldata(signature, *values))}
        try:
            return bytes.fromhex((await self.call("eth_call", [call, "latest"]))[2:])
        except RpcError as error:
            if error.reason is not Reason.REVERTED:
                raise
            return b""

    async def number(self, to: bytes, signature: str, *values: Any) -> int:
        """Return the first word of a view's output, or 0."""
        return int.from_bytes((await self.view(to, signature, *values))[:32])

    async def slot(self, contract: bytes, slot: int) -> int:
        """Return a word of a contract's storage."""
        return int(await self.call("eth_getStorageAt", [to_hex(contract), hex(slot), "latest"]), 16)

    async def act_as(self, sender: bytes, call: BridgeCall, purpose: str) -> bytes:
        """Mine any account's transaction, with gas that the fork creates, and return its hash.

        Raises:
            LocalError: it reverts. `purpose` is the subject of the message.
        """
        request = {"from": to_hex(sender), "to": to_hex(call.to), "data": to_hex(call.data)}
        request["value"] = hex(call.value)
        await self.call("anvil_setBalance", [request["from"], hex(_SPARE_WEI)])
        try:
            gas = int(await self.call("eth_estimateGas", [request]), 16)
            fees = {name: hex(wei) for name, wei in self.anvil.market_fees().items()}
            name = await self.call("eth_sendTransaction", [request | fees | {"gas": hex(2 * gas)}])
        except RpcError as error:
            raise LocalError(f"{purpose} fails: {error.message}", where=self.name) from error
        await self.mine()
        if (await self.call("eth_getTransactionReceipt", [name]) or {}).get("status") != "0x1":
            raise LocalError(f"{purpose} has reverted", where=self.name)
        return bytes.fromhex(name[2:])

    async def mine(self, changes: Sequence[Request] = ()) -> None:
        """Change the state and mine a block. No reading sees only some of the changes."""
        fee = "anvil_setNextBlockBaseFeePerGas", [hex(self.anvil.base_fee)]
        for result in await self.batch([*changes, fee, ("anvil_mine", ["0x1"])]):
            if isinstance(result, RpcError):
                raise result

    async def raise_fees(self) -> None:
        """Let the base fee be the chain's crash fee from now on."""
        like = self.anvil.spec.like
        assert like is not None
        self.anvil.base_fee = like.crash_fee
        await self.mine()


def slot_change(contract: bytes, slot: int, value: int) -> Request:
    """Return the change of a word of storage, for `KeylessFork.mine`."""
    return "anvil_setStorageAt", [to_hex(contract), hex(slot), f"0x{value:064x}"]


def code_change(contract: bytes, code: str) -> Request:
    """Return the replacement of a contract, for `KeylessFork.mine`."""
    return "anvil_setCode", [to_hex(contract), code]


@asynccontextmanager
async def open_fork(
    binary: Path, session: Session, gateway: ForkGateway, keeper: bytes, reaper: RegisterChild
) -> AsyncIterator[KeylessFork]:
    """Run a fork inside the context, at the real chain's present fees and on the wall clock."""
    chain = gateway.chain
    fees = await session.read(chain, lambda client: client.fees())
    like = ChainTraits(BLOCK_MS, fees.base, fees.tip, crash_fee(chain, fees.base + fees.tip))
    async with serve(gateway) as url:
        spec = AnvilSpec(chain, accounts=0, like=like, fork_of=url, extra=_FLAGS)
        async with run_anvil(binary, spec, reaper) as anvil:
            fork = KeylessFork(anvil, gateway, keeper)
            head = await fork.call("eth_getBlockByNumber", ["latest", False])
            if int(head["timestamp"], 16) < CLOCK.unix_s():
                await fork.call("evm_setTime", [CLOCK.unix_s()])
            for _ in range(_FIRST_BLOCKS):
                await fork.mine()
            yield fork
