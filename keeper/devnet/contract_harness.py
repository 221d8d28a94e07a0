"""Deploy and call any contract on a local chain with web3, from its unlocked accounts.

Used by devnets and tests, also on forks. Every transaction waits for its receipt. With interval
mining, `automining` avoids waiting a block time for each.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any, cast

import trio
from eth_typing import HexStr
from eth_utils.address import to_checksum_address

from keeper.chain.web3_contracts import abi_entries_named, bound_function, checksummed
from keeper.common.errors import LocalError
from keeper.contracts import artifact
from keeper.devnet.chains import Anvil
from keeper.settings.keys import address_of

if TYPE_CHECKING:
    from hexbytes import HexBytes
    from web3.types import TxParams, TxReceipt

    from keeper.chain.trio_web3 import TrioWeb3

GAS_LIMIT = 29_000_000
RECEIPT_TIMEOUT_S = 20.0
POLL_S, MAX_POLL_S = 0.002, 0.1
"""The first pause between two requests for a receipt, and the limit up to which it doubles."""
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


@dataclass
class Contract:
    """One deployed contract. `name` is a function's name or, if it is overloaded, its signature."""

    chain: "ContractHarness"
    address: str
    abi: Sequence[Mapping[str, Any]]

    @property
    def raw(self) -> bytes:
        """The 20 bytes of its address."""
        return bytes.fromhex(self.address[2:])

    def data(self, name: str, *args: Any) -> str:
        """Return the data of a call."""
        contract = self.chain.w3.eth.contract(
            abi=abi_entries_named(self.abi, name.partition("(")[0])
        )
        return str(contract.encode_abi(name, checksummed(args)))

    async def tx(self, name: str, *args: Any, sender: str | None = None) -> "TxReceipt":
        """Send a call and return its receipt.

        Raises:
            LocalError: it reverted.
        """
        return await self.chain.send(self.address, self.data(name, *args), sender)

    async def call(self, name: str, *args: Any) -> Any:
        """Return a call's result: one value, or a list of several."""
        return await bound_function(self.chain.w3, self.address, self.abi, name, *args).call()


class ContractHarness:
    """Deploys contracts from anvil's unlocked accounts. `deployer` is the first account."""

    def __init__(self, anvil: Anvil) -> None:
        self.anvil = anvil
        self.accounts = [
            str(to_checksum_address(address_of(anvil.key(index)))) for index in range(ACCOUNT_COUNT)
        ]
        self.deployer = self.accounts[0]

    @cached_property
    def w3(self) -> "TrioWeb3":
        """The chain's web3. It is imported on first use, which takes about a second."""
        from keeper.chain.trio_web3 import plain_web3

        w3 = plain_web3(self.anvil.rpc)
        w3.strict_bytes_type_checking = False  # short bytes32 values are padded
        return w3

    async def send(self, to: str | None, data: str, sender: str | None = None) -> "TxReceipt":
        """Send and return the receipt.

        Raises:
            LocalError: it reverted, or is not mined in time.
        """
        request: TxParams = {
            "from": to_checksum_address(sender or self.deployer),
            "data": HexStr(data),
            "gas": GAS_LIMIT,
        }
        request |= cast("TxParams", self.anvil.market_fees())
        if to is not None:
            request["to"] = to_checksum_address(to)
        transaction_hash = await self.w3.eth.send_transaction(request)
        with trio.move_on_after(RECEIPT_TIMEOUT_S):
            receipt = await self._receipt(transaction_hash)
            if not receipt["status"]:
                raise LocalError(f"a call of {to} with {data[:10]} reverted", where=self.anvil.url)
            return receipt
        raise LocalError(
            f"0x{transaction_hash.hex()} was not mined in {RECEIPT_TIMEOUT_S:g} s",
            where=self.anvil.url,
        )

    async def _receipt(self, transaction_hash: "HexBytes") -> "TxReceipt":
        from web3.exceptions import TransactionNotFound

        pause_s = POLL_S
        while True:
            with suppress(TransactionNotFound):
                return await self.w3.eth.get_transaction_receipt(transaction_hash)
            await trio.sleep(pause_s)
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
    await anvil.rpc.call("evm_setIntervalMining", [0])
    await anvil.rpc.call("evm_setAutomine", [True])
    try:
        yield
    finally:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + RECEIPT_TIMEOUT_S):
            if anvil.spec.own_block_s:
                await anvil.rpc.call("evm_setAutomine", [False])
            elif anvil.spec.block_time_s is not None:
                await anvil.rpc.call("evm_setAutomine", [False])
                await anvil.rpc.call("evm_setIntervalMining", [anvil.spec.block_time_s])
        anvil.is_paused = False
