"""A network's contracts with bridges between its chains, and the bridges' services and relayers.

`ETHEREUM` has Ethereum's fees, and the other two chains those of a rollup: 150,000 gas cost $0.50
and $0.02. Across asks 1 basis point plus a fill's gas, and fills at most $300,000 at once. Fast
CCTP costs 1 basis point from Ethereum and 1.3 from a rollup. CCTP is the devnet's stand-in, and
the other bridges are their real contracts.

The client's sleeps take no time. In each one, the relayers and an approving keeper do their work.
"""

import json
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from contextlib import AsyncExitStack, contextmanager
from dataclasses import replace
from itertools import permutations
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch
from urllib.parse import parse_qsl

import trio
from eth_utils.address import to_checksum_address

from keeper.bridges import known
from keeper.bridges.across.fees import FILL_GAS
from keeper.bridges.across.lane import Across
from keeper.bridges.ccip.lane import Ccip
from keeper.bridges.cctp.lane import MESSAGE_SENT_TOPIC
from keeper.bridges.hyperlane.lane import Hyperlane, process
from keeper.bridges.hyperlane.multisig import metadata_of
from keeper.bridges.message import checkpoint_digest
from keeper.bridges.port import Bridge, BridgeCall, Transfer
from keeper.bridges.settings import bridges_of
from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.common.abi import calldata, word
from keeper.common.crypto.ecdsa import sign
from keeper.common.units import ChainId, symbol
from keeper.contracts import artifact
from keeper.devnet.chains import free_port
from keeper.devnet.contract_harness import Contract
from keeper.devnet.services.cctp_attester import CctpAttester
from keeper.devnet.sizing import DevnetSize
from keeper.settings import network
from keeper.settings.keys import address_of
from keeper.trader import Client
from keeper.trader.connection import session as connection
from keeper.trader.connection.session import hex_of
from keeper.web.server import Response, Route, Server
from tests.support.anvil import chain_of, pinned_anvil
from tests.support.bridges import ccip_contracts
from tests.support.bridges import hyperlane as hyperlane_contracts
from tests.support.bridges.across import spoke
from tests.support.bridges.hyperlane import Site
from tests.support.chains.trader_chains import (
    HUB,
    KEY,
    OTHER_VENUE,
    USD,
    VENUE,
    ApprovingKeeper,
    deploy_network,
    reverting,
)
from tests.support.policies.contracts import EvmHarness

ROLLUP, OTHER_ROLLUP, ETHEREUM = CHAINS = HUB, VENUE, OTHER_VENUE
ETHER_UUSD, FINALITY_S = USD, 960
"""Ether costs $1, so that anvil's fixed tip of 1 gwei is a small part of the gas price."""
GAS_WEI = {chain: (50 if chain == ETHEREUM else 2) * 10**16 // 150_000 for chain in CHAINS}
ATTESTER_KEY = b"\x22" * 32


class BridgedChains:
    """See the module. `sections` has all bridges, and bridges.toml has CCTP and Across."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.sections = folder, dict[str, dict[str, Any]]()
        self.attesters = {chain: CctpAttester(ATTESTER_KEY, {}) for chain in CHAINS}
        self._now = 0.0

    async def deploy(self, stack: AsyncExitStack, *, all_bridges: bool) -> None:
        """Start the chains and the services. CCIP and Hyperlane join only the two rollups."""
        anvils = [await stack.enter_async_context(chain_of(pinned_anvil(), id_)) for id_ in CHAINS]
        urls = await deploy_network(anvils, self.folder)
        spec, port = network.load(self.folder / "network.json"), free_port()
        spec = replace(spec, parameters=DevnetSize(10, FINALITY_S).parameters(CHAINS).encode())
        (self.folder / "network.json").write_text(json.dumps(spec.to_json() | {"rpc": urls}))
        sites, tokens, messengers, cctp, across = [], [], [], {}, {}
        for domain, (anvil, chain) in enumerate(zip(anvils, spec.chains, strict=True)):
            harness, address = EvmHarness(anvil), to_checksum_address(chain.tokens[0].address)
            sites.append(Site(harness, EvmChain(chain.id, [anvil.url]), {}))
            tokens.append(Contract(harness, address, artifact("DevToken").abi))
            for holder in (address_of(KEY), harness.deployer):
                await tokens[-1].tx("mint", holder, 10**7 * USD)
            for feed in chain.feeds:
                if feed.market == symbol("ETH-USD"):
                    answer = calldata("set_answer(int256)", 100 * ETHER_UUSD)
                    await harness.send(hex_of(feed.address), hex_of(answer))
            bridge = await harness.deploy_own("DevCctp", domain, address, address_of(ATTESTER_KEY))
            messengers.append(bridge)
            contracts = dict.fromkeys(("messenger", "transmitter"), bridge.address)
            cctp[str(chain.id)] = {"domain": domain, "token": address, **contracts}
            across[str(chain.id)] = {"pool": (await spoke(harness)).address, "token": address}
        for local, remote in permutations(range(len(CHAINS)), 2):
            await messengers[local].tx(
                "addRemoteTokenMessenger", remote, word(messengers[remote].raw)
            )
        for kind, chains in (("cctp", cctp), ("across", across)):
            local_parts = {"service": f"http://127.0.0.1:{port}", "chains": chains}
            self.sections[kind] = known.section(kind, "USDC", ()) | local_parts
        text = "".join(known.section_text(*section) for section in self.sections.items())
        (self.folder / "bridges.toml").write_text(text)
        if all_bridges:
            ends = sites[:2], tokens[:2]
            self.sections["ccip"] = ccip_contracts.section(await ccip_contracts.locking_lane(*ends))
            self.sections["hyperlane"] = await hyperlane_contracts.collateral_section(*ends)
        nursery = await stack.enter_async_context(trio.open_nursery())
        stack.callback(nursery.cancel_scope.cancel)
        await nursery.start(Server("127.0.0.1", port, self._routes()).run)

    def _routes(self) -> dict[str, Route]:
        limits = json.dumps({"minDeposit": USD, "maxDepositInstant": 300_000 * USD}).encode()
        routes: dict[str, Route] = {"/limits": lambda _: Response(limits)}
        for domain, attester in enumerate(self.attesters.values()):
            for path, route in attester.routes(range(len(CHAINS))).items():
                if path not in routes or f"fees/{domain}/" in path or f"messages/{domain}" in path:
                    routes[path] = route
        return routes | {"/suggested-fees": self._suggested_fees}

    def _suggested_fees(self, query: str) -> Response:
        request = dict(parse_qsl(query))
        price = self.gas_wei[ChainId(int(request["destinationChainId"]))]
        gas = FILL_GAS * price * ETHER_UUSD // 10**18
        body = {
            "totalRelayFee": {"total": gas + int(request["amount"]) // 10_000},
            "relayerGasFee": {"total": gas},
            "estimatedFillTimeSec": 2,
        }
        return Response(json.dumps(body).encode())

    @contextmanager
    def scenario(self, state_dir: Path) -> Iterator[Client]:
        """Yield the trader's client at the usual fees, and undo everything afterwards."""
        self._state_dir, self.gas_wei = state_dir, dict(GAS_WEI)
        for chain, attester in self.attesters.items():
            attester.fee_ppm, attester.allowance = 100 if chain == ETHEREUM else 130, 10**7
            attester.status, attester.attested = 200, {}
        client = self.client()
        self._keeper = ApprovingKeeper(self.folder, client.connection.account)
        self.link = self._keeper.link
        clock = SimpleNamespace(monotonic=lambda: self._now, sleep=self._sleep)
        with (
            reverting(client),
            patch.object(connection, "time", clock),
        ):
            self._next_block = {chain: self.link.head(chain).number + 1 for chain in CHAINS}
            for chain in CHAINS:
                self.set_gas(chain)
            yield client

    def client(self, key: bytes | None = KEY, **options: Any) -> Client:
        """Return a client as a new process would have it."""
        return Client(self.folder, key, state_dir=self._state_dir, **{"timeout": 20, **options})

    def set_gas(self, chain: ChainId, multiple: int = 1) -> None:
        """Set the gas price to a multiple of the usual one. It falls with each later block."""
        self.gas_wei[chain] = multiple * GAS_WEI[chain]
        self.link.request(
            chain, "anvil_setNextBlockBaseFeePerGas", hex(self.gas_wei[chain] - 10**9)
        )

    def send(self, call: BridgeCall) -> None:
        """Send a call from the account that owns the bridges and relays for them."""
        request = {
            "from": hex_of(self.link.owner),
            "to": hex_of(call.to),
            "data": hex_of(call.data),
        }
        self.mined(call.chain, "eth_sendTransaction", request | {"gas": hex(3_000_000)})

    def mined(self, chain: ChainId, method: str, transaction: object) -> str:
        """Send a transaction, and return its hash once it has succeeded."""
        sent: str = self.link.request(chain, method, transaction)
        while not self.link.response(chain, "eth_getTransactionReceipt", [sent])["result"]:
            self.link.request(chain, "evm_mine")
        return self.link.receipt(chain, sent).transaction

    def tokens(self, chain: ChainId, owner: bytes) -> int:
        token = self.link.chain(chain).tokens[0].address
        return self.link.read_word(chain, token, "balanceOf(address)", owner)

    def wealth(self, client: Client) -> int:
        """Return the µUSD in a client's wallet on all chains, including gas."""
        trader = client.connection
        wei = sum(map(trader.gas_balance, CHAINS))
        return (
            sum(self.tokens(chain, trader.owner) for chain in CHAINS) + wei * ETHER_UUSD // 10**18
        )

    def _sleep(self, seconds: float) -> None:
        self._now += seconds
        self._keeper.work()
        self.relay()

    def relay(self) -> None:
        """Attest or deliver all new transfers."""
        for chain in CHAINS:
            first, last = self._next_block[chain], self.link.head(chain).number
            if first > last:
                continue
            self._next_block[chain] = last + 1
            rows: list[Any] = self.link.request(
                chain, "eth_getLogs", {"fromBlock": hex(first), "toBlock": hex(last)}
            )
            burns = [row for row in rows if row["topics"][0] == hex_of(MESSAGE_SENT_TOPIC)]
            self.attesters[chain].attest(burns)
            calls = [
                call
                for bridge in bridges_of(self.sections, bytes(32), "")
                for crossing in bridge.crossings()
                if crossing.origin == chain
                for transfer in bridge.sent(crossing, codec.logs(chain, rows))
                for call in self._delivery(bridge, transfer)
            ]
            for call in calls:
                self.send(call)

    def _delivery(self, bridge: Bridge, transfer: Transfer) -> Sequence[BridgeCall]:
        if isinstance(bridge, Across):
            return bridge.fill_calls(transfer, self.link.owner)
        if isinstance(bridge, Ccip):
            keys, digest = ccip_contracts.KEYS[:3], bridge.digest(transfer)
            return [bridge.deliver(transfer, {address_of(key): sign(key, digest) for key in keys})]
        if isinstance(bridge, Hyperlane):
            origin = bridge.deployment(transfer.crossing.origin)
            checkpoint = self.link.call(origin.chain, origin.hook, calldata("latestCheckpoint()"))
            tree = word(origin.hook), checkpoint[:32], int.from_bytes(checkpoint[32:])
            digest = checkpoint_digest(origin.domain, *tree, transfer.id)
            proof = metadata_of(*tree, [sign(key, digest) for key in hyperlane_contracts.KEYS[:3]])
            return [
                process(bridge.deployment(transfer.crossing.destination), proof, transfer.payload)
            ]
        return []


@contextmanager
def bridged_chains(folder: Path, *, all_bridges: bool = False) -> Iterator[BridgedChains]:
    """Run the chains and services in a thread."""
    chains, ready, done = BridgedChains(folder), Future[None](), threading.Event()

    async def serve() -> None:
        async with AsyncExitStack() as stack:
            try:
                await chains.deploy(stack, all_bridges=all_bridges)
                ready.set_result(None)
            except Exception as error:  # noqa: BLE001  the caller's thread raises it
                ready.set_exception(error)
            await trio.to_thread.run_sync(done.wait)

    thread = threading.Thread(target=trio.run, args=(serve,))
    thread.start()
    try:
        ready.result()
        with patch("keeper.transactions.sessions.session_sender.POLL_S", 0.02):
            yield chains
    finally:
        done.set()
        thread.join()
