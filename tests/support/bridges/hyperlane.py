"""Unmodified Hyperlane contracts on local chains, and keepers that validate for them.

    two anvils ─ Mailbox, MerkleTreeHook, t-of-n StaticMessageIdMultisigIsm, gas paymaster, oracle
    a warp route: collateral on the first chain, minted on the second

The package ships bytecode inside its typechain factories; it is read from there as text.
"""

import json
import re
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

from eth_utils.address import to_checksum_address

from keeper.bridges.hyperlane.lane import Hyperlane, HyperlaneDeployment
from keeper.bridges.port import BridgeCall, BridgeRead, LaneTerms, LaneTiming
from keeper.chain.evm.client import EvmChain
from keeper.chain.finality import DepthFinality
from keeper.chain.port import Receipt
from keeper.common.hashing import keccak
from keeper.common.units import ChainId, symbol
from keeper.settings.keys import address_of
from tests.support.anvil import chain_of
from tests.support.policies.contracts import ZERO_ADDRESS, Contract, EvmHarness, package

PACKAGE = "@hyperlane-xyz/core@5.11.5"
USDC = symbol("USDC")
CHAINS = (ChainId(31_781), ChainId(31_782))
KEYS = tuple(keccak(f"validator {place}".encode()) for place in range(4))
"""Of four keepers; their addresses are the multisig's validators, in this order."""
THRESHOLD = 3
VERIFIER = keccak(b"the keepers")


@cache
def factory(name: str) -> tuple[list[Any], str]:
    """Return ABI and bytecode of a contract."""
    (path,) = (package(PACKAGE) / "dist" / "factories").glob(f"**/{name}__factory.js")
    text = path.read_text()
    start = text.index("const _abi = ") + len("const _abi = ")
    literal = text[start : text.index("\n];", start) + 2]
    quoted = re.sub(r"(?m)^(\s*)(\w+):", r'\1"\2":', literal)
    code = re.search(r'const _bytecode =\s*"(0x[0-9a-fA-F]*)"', text)
    return json.loads(re.sub(r",(\s*[\]}])", r"\1", quoted)), code[1] if code else ""


@dataclass
class Site:
    """One chain with Hyperlane's core."""

    harness: EvmHarness
    chain: EvmChain
    parts: dict[str, Contract]

    async def run(self, sends: Sequence[BridgeCall], sender: str | None = None) -> list[Receipt]:
        """Mine transactions, and one empty block so that they are final.

        Raises:
            AssertionError: one reverted.
        """
        receipts = []
        for call in sends:
            receipt = await self.attempt(call, sender)
            assert receipt.succeeded, call
            receipts.append(receipt)
        return receipts

    async def attempt(self, send: BridgeCall, sender: str | None = None) -> Receipt:
        """Mine one transaction, whether it reverts or not, and one empty block."""
        request = {
            "from": sender or self.harness.deployer, "to": "0x" + send.to.hex(),
            "data": "0x" + send.data.hex(), "value": hex(send.value), "gas": hex(5_000_000),
        }  # fmt: skip
        name = await self.harness.anvil.rpc.call("eth_sendTransaction", [request])
        await self.harness.anvil.mine()
        receipt = await self.chain.receipt(bytes.fromhex(name[2:]))
        assert receipt is not None
        if int(await self.harness.anvil.rpc.call("eth_blockNumber"), 16) == receipt.block.number:
            await self.harness.anvil.mine()  # anvil had not mined the transaction by itself yet
        return receipt


@dataclass
class Bridged:
    """Two sites and a warp route between them."""

    sites: dict[ChainId, Site]
    route: Hyperlane
    token: Contract
    synthetic: Contract

    async def answers(self, reads: Sequence[BridgeRead]) -> list[bytes]:
        """Return the answers at the newest blocks."""
        outputs = []
        for read in reads:
            chain = self.sites[read.chain].chain
            (done,) = await chain.calls([read.call], (await chain.head()).ref)
            outputs.append(done.output if done.ok else b"")
        return outputs

    async def terms(self, place: int) -> LaneTerms:
        """Return the terms of the first or the second crossing."""
        crossing = self.route.crossings()[place]
        return self.route.quoted(crossing, await self.answers(self.route.quote_reads(crossing)))


async def _core(harness: EvmHarness, chain: ChainId, remote: ChainId) -> dict[str, Contract]:
    async def make(name: str, *args: Any) -> Contract:
        return await harness.deploy(*factory(name), *args)

    mailbox = await make("Mailbox", chain)
    hook = await make("MerkleTreeHook", mailbox.address)
    modules = await make("StaticMessageIdMultisigIsmFactory")
    signers = ["0x" + address_of(key).hex() for key in KEYS]
    checksummed = [to_checksum_address(signer) for signer in signers]
    await modules.tx("deploy(address[],uint8)", checksummed, THRESHOLD)
    at = await modules.call("getAddress(address[],uint8)", checksummed, THRESHOLD)
    module = Contract(harness, to_checksum_address(at), factory("StaticMessageIdMultisigIsm")[0])
    paymaster, oracle = await make("InterchainGasPaymaster"), await make("StorageGasOracle")
    await paymaster.tx("initialize", harness.deployer, harness.deployer)
    await oracle.tx("setRemoteGasDataConfigs", [(remote, 10**10, 10**9)])
    await paymaster.tx("setDestinationGasConfigs", [(remote, (oracle.address, 50_000))])
    await mailbox.tx(
        "initialize", harness.deployer, module.address, paymaster.address, hook.address
    )
    return {"mailbox": mailbox, "hook": hook, "module": module, "modules": modules}


async def collateral_section(sites: Sequence[Site], tokens: Sequence[Contract]) -> dict[str, Any]:
    """Deploy a warp route between existing tokens on two chains, and return its settings."""
    chains = {}
    for site, remote, token in zip(sites, sites[::-1], tokens, strict=True):
        parts = site.parts = await _core(site.harness, site.chain.id, remote.chain.id)
        router = parts["router"] = await site.harness.deploy(
            *factory("HypERC20Collateral"), token.address, parts["mailbox"].address
        )
        await router.tx("initialize", ZERO_ADDRESS, ZERO_ADDRESS, site.harness.deployer)
        await token.tx("mint", router.address, 10**12)
        addresses = {name: parts[name].address for name in ("router", "mailbox", "hook", "module")}
        chains[str(site.chain.id)] = {"domain": site.chain.id, "token": token.address, **addresses}
    for site, remote in (sites, sites[::-1]):
        peer = remote.parts["router"].raw.rjust(32, b"\0")
        await site.parts["router"].tx("enrollRemoteRouter", remote.chain.id, peer)
    return {
        "kind": "hyperlane", "asset": "USDC", "p95_s": 60, "threshold": THRESHOLD,
        "validators": ["0x" + address_of(key).hex() for key in KEYS], "chains": chains,
    }  # fmt: skip


@asynccontextmanager
async def bridged(binary: Path) -> AsyncIterator[Bridged]:
    """Two chains, the core on both, and a warp route for USDC."""
    async with AsyncExitStack() as stack:
        sites = {}
        for chain, remote in (CHAINS, CHAINS[::-1]):
            anvil = await stack.enter_async_context(chain_of(binary, chain))
            port = EvmChain(chain, [anvil.url], DepthFinality(1), attempt_s=10)
            stack.push_async_callback(port.aclose)
            harness = EvmHarness(anvil)
            sites[chain] = Site(harness, port, await _core(harness, chain, remote))
        here, there = (sites[chain] for chain in CHAINS)
        token = await here.harness.token("USDC", 6)
        locked = await here.harness.deploy(
            *factory("HypERC20Collateral"), token.address, here.parts["mailbox"].address
        )
        minted = await there.harness.deploy(*factory("HypERC20"), 6, there.parts["mailbox"].address)
        await locked.tx("initialize", ZERO_ADDRESS, ZERO_ADDRESS, here.harness.deployer)
        await minted.tx(
            "initialize",
            0,
            "hypUSDC",
            "hypUSDC",
            ZERO_ADDRESS,
            ZERO_ADDRESS,
            there.harness.deployer,
        )
        await locked.tx("enrollRemoteRouter", CHAINS[1], minted.raw.rjust(32, b"\0"))
        await minted.tx("enrollRemoteRouter", CHAINS[0], locked.raw.rjust(32, b"\0"))
        ends = [
            HyperlaneDeployment(
                chain, chain, router.raw, site.parts["mailbox"].raw, site.parts["hook"].raw,
                site.parts["module"].raw, collateral_token,
            )
            for chain, site, router, collateral_token in (
                (CHAINS[0], here, locked, token.raw), (CHAINS[1], there, minted, b""),
            )
        ]  # fmt: skip
        validators = [address_of(key) for key in KEYS]
        route = Hyperlane(
            USDC, ends, validators, THRESHOLD, verifier=VERIFIER, timing=LaneTiming(15_000, 60_000)
        )
        yield Bridged(sites, route, token, minted)
