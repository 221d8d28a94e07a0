"""Deploy and call any contract on a local chain, from its unlocked accounts.

Used by devnets, drills and tests. Every transaction waits for its receipt. On a chain with interval
mining, `mining_at_once` avoids waiting a block time for each.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import trio
from eth_abi.abi import decode, encode
from eth_utils.address import to_checksum_address

from keeper.common.errors import LocalError
from keeper.common.hashing import keccak
from keeper.contracts import abi_type, artifact
from keeper.devnet.chains import Anvil
from keeper.settings.keys import address_of

GAS = 29_000_000
RECEIPT_S = 20.0
POLL_S = 0.002
PEOPLE = 8
SLOTS = 8
"""The number of storage slots that the constructors used here write."""
ZERO = "0x" + "00" * 20
MOST = 2**256 - 1


def linked(made: Mapping[str, Any], libraries: Mapping[str, str]) -> str:
    """Return an artefact's creation code with the addresses of its libraries put in."""
    body: str = made["bytecode"].removeprefix("0x")
    for names in made.get("linkReferences", {}).values():
        for name, places in names.items():
            for place in places:
                at = 2 * place["start"]
                body = body[:at] + libraries[name][2:].lower() + body[at + 40 :]
    return "0x" + body


@dataclass
class Contract:
    """One deployed contract: `tx` waits for success, `call` reads."""

    chain: "ContractHarness"
    address: str
    abi: Sequence[Mapping[str, Any]]

    @property
    def raw(self) -> bytes:
        """The 20 bytes of its address."""
        return bytes.fromhex(self.address[2:])

    def data(self, name: str, *args: Any) -> str:
        """Return the data of a call."""
        entry = self._entry(name, len(args))
        types = _types(entry["inputs"])
        return "0x" + (keccak(_signature(entry).encode())[:4] + encode(types, args)).hex()

    async def tx(self, name: str, *args: Any, sender: str | None = None) -> dict[str, Any]:
        """Send a call and return its receipt.

        Raises:
            LocalError: it reverted.
        """
        return await self.chain.send(self.address, self.data(name, *args), sender)

    async def call(self, name: str, *args: Any) -> Any:
        """Return a call's result: one value or a tuple."""
        request = {"to": self.address, "data": self.data(name, *args)}
        raw = bytes.fromhex((await self.chain.anvil.rpc.call("eth_call", [request, "latest"]))[2:])
        values = decode(_types(self._entry(name, len(args))["outputs"]), raw)
        return values[0] if len(values) == 1 else values

    def _entry(self, name: str, count: int) -> Mapping[str, Any]:
        """Return a function by its name and number of arguments, or by its whole signature."""
        functions = [entry for entry in self.abi if entry["type"] == "function"]
        if "(" in name:
            return next(function for function in functions if _signature(function) == name)
        named = [function for function in functions if function["name"] == name]
        return next(entry for entry in named if len(entry["inputs"]) == count)


def _types(entries: Sequence[Mapping[str, Any]]) -> list[str]:
    return [abi_type(entry) for entry in entries]


def _signature(entry: Mapping[str, Any]) -> str:
    return f"{entry['name']}({','.join(_types(entry['inputs']))})"


class ContractHarness:
    """Deploys artefacts from anvil's unlocked accounts. `me` is the first account."""

    def __init__(self, anvil: Anvil) -> None:
        self.anvil = anvil
        self.people = [
            str(to_checksum_address(address_of(anvil.key(index)))) for index in range(PEOPLE)
        ]
        self.me = self.people[0]

    async def send(self, to: str | None, data: str, sender: str | None = None) -> dict[str, Any]:
        """Send and return the receipt.

        Raises:
            LocalError: it reverted, or is not mined in time.
        """
        request: dict[str, Any] = {"from": sender or self.me, "data": data, "gas": hex(GAS)}
        if to is not None:
            request["to"] = to
        name = await self.anvil.rpc.call("eth_sendTransaction", [request])
        with trio.move_on_after(RECEIPT_S):
            while True:  # the block is mined shortly after the RPC returns
                receipt = await self.anvil.rpc.call("eth_getTransactionReceipt", [name])
                if receipt is not None:
                    break
                await trio.sleep(POLL_S)
            if int(receipt["status"], 16) != 1:
                raise LocalError(f"a call of {to} with {data[:10]} reverted", where=self.anvil.url)
            found: dict[str, Any] = receipt
            return found
        raise LocalError(f"{name} was not mined in {RECEIPT_S:g} s", where=self.anvil.url)

    async def deploy(self, abi: Sequence[Mapping[str, Any]], code: str, *args: Any) -> Contract:
        """Deploy creation code with constructor arguments."""
        made = next((entry for entry in abi if entry["type"] == "constructor"), {"inputs": ()})
        types = _types(made["inputs"])
        receipt = await self.send(None, code + encode(types, args).hex())
        return Contract(self, to_checksum_address(receipt["contractAddress"]), abi)

    async def copied(self, made: Contract, where: str, slots: int = SLOTS) -> Contract:
        """Copy a contract to a chosen address, such as its address on a real chain.

        The copy has the contract's code and its first storage slots.
        """
        ask = self.anvil.rpc.call
        await ask("anvil_setCode", [where, await ask("eth_getCode", [made.address, "latest"])])
        for slot in range(slots):
            value = await ask("eth_getStorageAt", [made.address, hex(slot), "latest"])
            await ask("anvil_setStorageAt", [where, f"0x{slot:064x}", value])
        return Contract(self, str(to_checksum_address(where)), made.abi)

    async def own(self, name: str, *args: Any) -> Contract:
        """Deploy one of the project's own contracts."""
        made = artifact(name)
        return await self.deploy(made.abi, "0x" + made.bytecode.hex(), *args)

    async def token(self, name: str, decimals: int) -> Contract:
        """Deploy a token that anybody can mint."""
        return await self.own("DevToken", name, name, decimals)

    async def feed(self, price_e8: int) -> Contract:
        """Deploy a price feed; `set_answer` moves it."""
        return await self.own("DevFeed", "USD", price_e8)


@asynccontextmanager
async def mining_at_once(anvil: Anvil) -> AsyncIterator[None]:
    """Mine one block per transaction inside the context, then restore interval mining."""
    await anvil.rpc.call("evm_setIntervalMining", [0])
    await anvil.rpc.call("evm_setAutomine", [True])
    try:
        yield
    finally:
        if anvil.spec.block_time_s is not None:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + RECEIPT_S):
                await anvil.rpc.call("evm_setAutomine", [False])
                await anvil.rpc.call("evm_setIntervalMining", [anvil.spec.block_time_s])
