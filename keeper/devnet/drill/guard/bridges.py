"""Stand in for the services of CCTP and Across, which never see a fork. The contracts stay real."""

import json
import secrets
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Any
from urllib.parse import parse_qs

import trio

from keeper.bridges.across.fees import FILL_GAS
from keeper.bridges.across.lane import DEPOSITED, Across
from keeper.bridges.cctp.lane import MESSAGE_SENT_TOPIC
from keeper.bridges.port import BridgeCall
from keeper.bridges.settings import bridges_of_home
from keeper.chain.evm import codec
from keeper.common.abi import calldata, word
from keeper.common.errors import LocalError
from keeper.common.hex_input import read_address
from keeper.common.units import PPM, ChainId
from keeper.contracts import artifact
from keeper.devnet.chains import free_port
from keeper.devnet.drill.guard.fork import KeylessFork, code_change
from keeper.devnet.services.cctp_attester import FEE_PPM, CctpAttester
from keeper.settings.config import Config
from keeper.settings.keys import address_of
from keeper.web.server import Response, Route, Server

Forks = Mapping[ChainId, KeylessFork]
GasValue = Callable[[ChainId, bytes, int], int]
"""(chain, token, gas) → the units of the token that this gas costs now."""
POLL_S = 1.0
_RELAYER = b"\x0a" * 20
_DEV_IMMUTABLES = 3 * 32
"""The bytes at the end of `DevCctp`'s code. The first word is its attester."""


class BridgeServices:
    """The stand-ins for the sections of `[bridges]` that have one. They quote before any fork."""

    def __init__(self, sections: Mapping[str, Mapping[str, Any]]) -> None:
        self._sections = sections
        self._attesters: dict[str, CctpAttester] = {}
        self._gas_value: GasValue = lambda *_: 0
        self.urls: dict[str, str] = {}

    async def serve(self, nursery: trio.Nursery) -> None:
        """Start their APIs, and fill in `urls`."""
        for name, section in self._sections.items():
            if section["kind"] == "cctp":
                fee_ppm = min(FEE_PPM, section["fee_ppm"])
                attester = self._attesters[name] = CctpAttester(
                    secrets.token_bytes(32), {}, fee_ppm
                )
                routes = attester.routes([row["domain"] for row in section["chains"].values()])
            elif section["kind"] == "across":
                routes = _quote_routes(lambda *gas: self._gas_value(*gas))
            else:
                continue
            await nursery.start(Server("127.0.0.1", port := free_port(), routes).run)
            self.urls[name] = f"http://127.0.0.1:{port}"

    async def follow(
        self, nursery: trio.Nursery, copy: Config, forks: Forks, gas_value: GasValue
    ) -> None:
        """Start to attest and to fill the transfers over a copied home's bridges."""
        self._gas_value = gas_value
        for name, bridge in zip(sorted(copy.bridges), bridges_of_home(copy), strict=True):
            for chain, row in copy.bridges[name]["chains"].items():
                fork = forks[ChainId(int(chain))]
                if isinstance(bridge, Across):
                    fill = partial(_fill, bridge, forks, fork.chain)
                    nursery.start_soon(_follow, fork, row["pool"], DEPOSITED, fill)
                else:
                    attester, contract = self._attesters[name], row["transmitter"]
                    await _trust(fork, read_address(contract), address_of(attester.key))
                    attest = partial(_attest, attester)
                    nursery.start_soon(_follow, fork, contract, MESSAGE_SENT_TOPIC, attest)


async def _attest(attester: CctpAttester, logs: Sequence[Any]) -> None:
    attester.attest(logs)


async def _follow(
    fork: KeylessFork,
    contract: str,
    topic: bytes,
    handle: Callable[[Sequence[Any]], Awaitable[None]],
) -> None:
    query = {"address": contract, "topics": [codec.to_hex(topic)]}
    query["fromBlock"], handled = hex(fork.gateway.block + 1), 0
    while True:
        await trio.sleep(POLL_S)
        logs = await fork.call("eth_getLogs", [query])
        await handle(logs[handled:])
        handled = len(logs)


async def _trust(fork: KeylessFork, transmitter: bytes, attester: bytes) -> None:
    """Let a transmitter accept one attester alone. Source: Circle's `Attestable.sol`."""
    if manager := (await fork.view(transmitter, "attesterManager()"))[12:]:
        calls = [calldata("enableAttester(address)", attester)]
        if await fork.number(transmitter, "signatureThreshold()") != 1:
            calls.append(calldata("setSignatureThreshold(uint256)", 1))
        for data in calls:
            call = BridgeCall(fork.chain, transmitter, data)
            await fork.act_as(manager, call, "the change of CCTP's attesters")
        return
    code = codec.data(await fork.call("eth_getCode", [codec.to_hex(transmitter), "latest"]))
    program, immutables = code[:-_DEV_IMMUTABLES], code[-_DEV_IMMUTABLES:]
    if not program or program not in artifact("DevCctp").bytecode:
        raise LocalError(
            f"0x{transmitter.hex()} is not CCTP's MessageTransmitter",
            where=fork.name,
            remedy="correct the bridge's section of keeper.toml",
        )
    code = program + word(attester) + immutables[32:]
    await fork.mine([code_change(transmitter, codec.to_hex(code))])


def _quote_routes(gas_value: GasValue) -> dict[str, Route]:
    """Return Across's API for a relayer that asks for its gas and `FEE_PPM`, and has no limit."""

    def limits(_: str) -> Response:
        return Response(json.dumps({"minDeposit": "1", "maxDepositInstant": str(2**96)}).encode())

    def fees(query: str) -> Response:
        asked = {name: values[0] for name, values in parse_qs(query).items()}
        chain, token = ChainId(int(asked["destinationChainId"])), read_address(asked["outputToken"])
        gas = gas_value(chain, token, FILL_GAS)
        parts = {"relayerGasFee": gas, "totalRelayFee": gas + int(asked["amount"]) * FEE_PPM // PPM}
        body = {name: {"total": str(fee)} for name, fee in parts.items()}
        return Response(json.dumps(body | {"estimatedFillTimeSec": 2}).encode())

    return {"/limits": limits, "/suggested-fees": fees}


async def _fill(across: Across, forks: Forks, origin: ChainId, logs: Sequence[Any]) -> None:
    for crossing in (one for one in across.crossings() if one.origin == origin):
        fork, token = forks[crossing.destination], across.tokens(crossing)[1]
        for transfer in across.sent(crossing, codec.logs(origin, logs)):
            funds = [codec.to_hex(_RELAYER), codec.to_hex(token), hex(transfer.amount)]
            await fork.mine([("anvil_dealERC20", funds)])
            for call in across.fill_calls(transfer, _RELAYER):
                await fork.act_as(_RELAYER, call, "the fill of a deposit at Across")
