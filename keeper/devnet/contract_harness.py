"""Deploy and call any contract on a local chain with web3, from its unlocked accounts.

Used by devnets and tests, also on forks. Every transaction waits for its receipt. With interval
mining, `automining` avoids waiting a block time for each. Transactions bypass web3's formatters,
which would take more CPU time than anvil needs to mine them.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any, TypedDict, cast

import trio
from eth_abi.exceptions import EncodingError
from eth_utils.abi import get_abi_input_types
from eth_utils.address import to_checksum_address, to_normalized_address
from hexbytes import HexBytes

from keeper.chain.web3_contracts import abi_entries_named, bound_function, checksummed
from keeper.common.errors import LocalError
from keeper.common.hashing import keccak
from keeper.contracts import artifact
from keeper.devnet.chains import Anvil
from keeper.settings.keys import address_of

if TYPE_CHECKING:
    from keeper.chain.trio_web3 import TrioWeb3

GAS_LIMIT = 29_000_000
RECEIPT_TIMEOUT_S = 20.0
POLL_S, MAX_POLL_S = 0.002, 0.1
"""The pause before the first request for a receipt, and the limit up to which it doubles."""
REPEAT_PAUSES_S = (0.1, 0.5)
"""The pauses before a reverted call is repeated. While anvil mines a block, a call can get that
block's state with the previous block's time, and Aave's interest then underflows."""
ACCOUNT_COUNT = 8
COPIED_STORAGE_SLOTS = 8
"""The number of storage slots that the constructors used here write."""
ZERO_ADDRESS = "0x" + "00" * 20
MAX_UINT = 2**256 - 1


def link_libraries(compiled: Mapping[str, Any], libraries: Mapping[str, str]) -> str:
    """Return a Solidity artifact's creation code, linked to its libraries' addresses."""
    body: str = compiled["bytecode"].removeprefix("0x")
    for names in compiled.get("linkReferences", {}).values():
        for name, places in names.items():
            for place in places:
                offset = 2 * place["start"]
                body = body[:offset] + libraries[name][2:].lower() + body[offset + 40 :]
    return "0x" + body


class HarnessReceipt(TypedDict):
    """Part of a successful transaction's receipt. The logs are in JSON-RPC's format."""

    transactionHash: HexBytes
    gasUsed: int
    contractAddress: str | None
    logs: list[dict[str, Any]]


@dataclass
class Contract:
    """One deployed contract. `name` is a function's name or, if it is overloaded, its signature."""

    chain: ContractHarness
    address: str
    abi: Sequence[Mapping[str, Any]]

    @property
    def raw(self) -> bytes:
        """The 20 bytes of its address."""
        return bytes.fromhex(self.address[2:])

    def data(self, name: str, *args: Any) -> str:
        """Return the data of a call."""
        entries = abi_entries_named(self.abi, name.partition("(")[0])
        if len(entries) == 1 and "(" not in name:
            types = get_abi_input_types(cast(Any, entries[0]))
            selector = keccak(f"{name}({','.join(types)})".encode())[:4]
            with suppress(EncodingError):  # web3 converts other values, or explains the mismatch
                return "0x" + (selector + self.chain.w3.codec.encode(types, args)).hex()
        contract = self.chain.w3.eth.contract(abi=entries)
        return str(contract.encode_abi(name, checksummed(args)))

    async def tx(self, name: str, *args: Any, sender: str | None = None) -> HarnessReceipt:
        """Send a call and return its receipt.

        Raises:
            LocalError: it reverted.
        """
        return await self.chain.send(self.address, self.data(name, *args), sender)

    async def call(self, name: str, *args: Any) -> Any:
        """Return a call's result: one value, or a list of several."""
        from web3.exceptions import ContractLogicError

        function = bound_function(self.chain.w3, self.address, self.abi, name, *args)
        for pause_s in REPEAT_PAUSES_S:
            with suppress(ContractLogicError):
                return await function.call()
            await trio.sleep(pause_s)
        return await function.call()


class ContractHarness:
    """Deploys contracts from anvil's unlocked accounts. `deployer` is the first account."""

    def __init__(self, anvil: Anvil) -> None:
        self.anvil = anvil
        self.accounts = [
            str(to_checksum_address(address_of(anvil.key(index)))) for index in range(ACCOUNT_COUNT)
        ]
        self.deployer = self.accounts[0]

    @cached_property
    def w3(self) -> TrioWeb3:
        """The chain's web3. It is imported on first use, which takes about a second."""
        from keeper.chain.trio_web3 import plain_web3

        w3 = plain_web3(self.anvil.rpc)
        w3.strict_bytes_type_checking = False  # short bytes32 values are padded
        return w3

    async def send(self, to: str | None, data: str, sender: str | None = None) -> HarnessReceipt:
        """Send and return the receipt.

        Raises:
            LocalError: it reverted, or is not mined in time.
        """
        numbers = {"gas": GAS_LIMIT} | self.anvil.market_fees()
        request = {"from": to_normalized_address(sender or self.deployer), "data": data}
        if to is not None:
            request["to"] = to_normalized_address(to)
        request |= {name: hex(number) for name, number in numbers.items()}
        transaction_hash = await self.anvil.rpc.call("eth_sendTransaction", [request])
        with trio.move_on_after(RECEIPT_TIMEOUT_S):
            receipt = await self._receipt(transaction_hash)
            if not int(receipt["status"], 16):
                raise LocalError(f"a call of {to} with {data[:10]} reverted", where=self.anvil.url)
            created = receipt["contractAddress"]
            return HarnessReceipt(
                transactionHash=HexBytes(transaction_hash),
                gasUsed=int(receipt["gasUsed"], 16),
                contractAddress=created and to_checksum_address(created),
                logs=receipt["logs"],
            )
        raise LocalError(
            f"{transaction_hash} was not mined in {RECEIPT_TIMEOUT_S:g} s", where=self.anvil.url
        )

    async def _receipt(self, transaction_hash: str) -> Any:
        call, pause_s = self.anvil.rpc.call, POLL_S
        while True:
            await trio.sleep(pause_s)  # anvil mines only after it has answered
            if receipt := await call("eth_getTransactionReceipt", [transaction_hash]):
                return receipt
            pause_s = min(2 * pause_s, MAX_POLL_S)

    async def deploy(self, abi: Sequence[Mapping[str, Any]], code: str, *args: Any) -> Contract:
        """Deploy creation code with constructor arguments."""
        factory = self.w3.eth.contract(abi=abi_entries_named(abi, "constructor"), bytecode=code)
        receipt = await self.send(None, factory.constructor(*checksummed(args)).data_in_transaction)
        return Contract(self, str(receipt["contractAddress"]), abi)

    async def copy_to(
        self, original: Contract, address: str, slots: int = COPIED_STORAGE_SLOTS
    ) -> Contract:
        """Copy a contract to a chosen address, such as its address on a real chain.

        The copy has the contract's code and its first storage slots.
        """
        call = self.anvil.rpc.call
        await call(
            "anvil_setCode", [address, await call("eth_getCode", [original.address, "latest"])]
        )
        for slot in range(slots):
            value = await call("eth_getStorageAt", [original.address, hex(slot), "latest"])
            await call("anvil_setStorageAt", [address, f"0x{slot:064x}", value])
        return Contract(self, str(to_checksum_address(address)), original.abi)

    async def deploy_own(self, name: str, *args: Any) -> Contract:
        """Deploy one of the project's own contracts."""
        compiled = artifact(name)
        return await self.deploy(compiled.abi, "0x" + compiled.bytecode.hex(), *args)

    async def token(self, name: str, decimals: int) -> Contract:
        """Deploy a token that any account can mint."""
        return await self.deploy_own("DevToken", name, name, decimals)

    async def feed(self, price_e8: int) -> Contract:
        """Deploy a price feed; `set_answer` moves it."""
        return await self.deploy_own("DevFeed", "USD", price_e8)


@asynccontextmanager
async def automining(anvil: Anvil) -> AsyncIterator[None]:
    """Mine one block per transaction inside the context, then restore interval mining."""
    anvil.is_paused = True
    await anvil.rpc.call("evm_setAutomine", [True])
    try:
        yield
    finally:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + RECEIPT_TIMEOUT_S):
            if anvil.spec.own_block_s or anvil.spec.no_mining:
                await anvil.rpc.call("evm_setAutomine", [False])
        anvil.is_paused = False
