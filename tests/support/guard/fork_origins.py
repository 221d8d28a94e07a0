"""The chains that a rehearsal forks: Base and Arbitrum behind providers, with a borrower's home."""

import json
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from keeper.chain.rpc import Rpc, RpcError
from keeper.common.timing.background import background_tasks
from keeper.common.units import ChainId
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import keeper_command
from keeper.devnet.flaky_rpc.profile import load
from keeper.devnet.flaky_rpc.provider import Provider, serve
from keeper.transactions.signing.signer import unsigned_of
from keeper.venues.close_contract import CREATE2_DEPLOYER
from tests.support.anvil import CACHE
from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE, Stage, staged
from tests.support.protocols.lending import ETHER, USD

OWNER, DEBT, SAVINGS = 1, 60_000, 100_000
"""The borrower's index among the funded accounts, its debt on Base, and its dollars on Arbitrum."""
READS = frozenset({
    "eth_chainId", "eth_blockNumber", "eth_getBlockByNumber", "eth_call", "eth_estimateGas",
    "eth_getCode", "eth_getBalance", "eth_getStorageAt", "eth_getLogs", "eth_feeHistory",
    "eth_maxPriorityFeePerGas", "eth_getTransactionByHash",
})  # fmt: skip


@dataclass
class ForkOrigins:
    """The owner owes `DEBT` against 50 ether at Aave, and has nothing else on Base."""

    stage: Stage
    providers: dict[ChainId, Provider]
    home: Path
    owner: str

    async def keeper(self, *words: str, status: int = 0, has_password: bool = True) -> str:
        """Run a command as a process. Return its output, or its errors if it has none."""
        environment = {k: v for k, v in os.environ.items() if not k.startswith("KEEPER_")}
        environment["KEEPER_HOME"] = str(self.home)
        environment |= {"KEEPER_PASSWORD": "secret"} if has_password else {}
        result = await trio.run_process(
            [*keeper_command(), *words], env=environment, check=False, capture_stdout=True,
            capture_stderr=True,
        )  # fmt: skip
        assert result.returncode == status, result.stderr.decode() + result.stdout.decode()
        return (result.stdout or result.stderr).decode()

    async def sign(self, *options: str, status: int = 0) -> None:
        """Run `keeper guard add` with the owner's key."""
        key = self.home.parent / "owner.key"
        key.write_text(self.stage.harnesses[BASE].anvil.key(OWNER).hex())
        await self.keeper("guard", "add", self.owner, f"--key={key}", *options, status=status)

    async def rehearse(self, *options: str, status: int = 0) -> dict[str, Any]:
        """Return a rehearsal's report. The providers' meters count only this command."""
        for provider in self.providers.values():
            provider.meter.reset()
        words = "guard", "rehearse", self.owner, "--fork", "--json", f"--cache={CACHE}", *options
        output = await self.keeper(*words, status=status, has_password=False)
        assert output.startswith("{"), output
        return dict(json.loads(output))

    def writes(self) -> list[str]:
        """Return the providers' calls that are not known to be reads, refused ones included."""
        requests = (one for each in self.providers.values() for one in each.meter.timeline)
        return [method for one in requests for method in one.methods if method not in READS]

    def files(self) -> dict[Path, bytes]:
        """Return the home's files, without the empty log and the index of a database's reader."""
        paths = (one for one in self.home.rglob("*") if one.is_file() and one.stat().st_size)
        return {path: path.read_bytes() for path in paths if not path.name.endswith("-shm")}

    async def working_replays(self, report: dict[str, Any], senders: Sequence[str]) -> list[str]:
        """Return what works on the original chains: a transaction, or its call from a sender."""
        working = []
        for sent in report["transactions"]:
            rpc = self.stage.harnesses[sent["chain"]].anvil.rpc
            fields = unsigned_of(bytes.fromhex(sent["raw"][2:]))
            with suppress(RpcError):
                working.append(await rpc.call("eth_sendRawTransaction", [sent["raw"]]))
            if fields.to == CREATE2_DEPLOYER:  # anyone may deploy a helper, which has no owner
                continue
            call = {"to": "0x" + fields.to.hex(), "data": "0x" + fields.data.hex()}
            # At the time of the fork, no deadline has passed.
            forked = [hex(report["blocks"][str(sent["chain"])]), False]
            then = {"time": (await rpc.call("eth_getBlockByNumber", forked))["timestamp"]}
            for sender in senders:
                with suppress(RpcError):
                    await rpc.call("eth_call", [call | {"from": sender}, "latest", {}, then])
                    working.append(f"{call['data'][:10]} from {sender}")
        return working


async def _mine(rpc: Rpc) -> None:
    """Keep the head fresh. Transactions are mined at once, which makes a set-up quick."""
    while True:
        await trio.sleep(2)
        await rpc.call("evm_mine")


@asynccontextmanager
async def fork_origins(
    binary: Path, folder: Path, plans: Sequence[str] = ("unlimited", "unlimited")
) -> AsyncIterator[ForkOrigins]:
    """Run both chains, each behind a provider's plan, and create a home that guards nothing."""
    async with AsyncExitStack() as stack:
        stage = await stack.enter_async_context(staged(binary, mined=False))
        base, usdc = stage.harnesses[BASE], stage.usdc[BASE]
        owner = base.accounts[OWNER]
        await stage.aave.borrow(owner, stage.weth, 50 * ETHER, usdc, DEBT * USD)
        await usdc.tx("transfer", base.deployer, DEBT * USD, sender=owner)
        await stage.usdc[ARBITRUM].tx("mint", owner, SAVINGS * USD)
        origins, options = ForkOrigins(stage, {}, folder / "home", owner), []
        miners = await stack.enter_async_context(background_tasks())
        for chain, plan in zip((BASE, ARBITRUM), plans, strict=True):
            rpc = stage.harnesses[chain].anvil.rpc
            origins.providers[chain] = Provider(load(plan), rpc)
            miners.start_soon(_mine, rpc)
            url = await stack.enter_async_context(serve(origins.providers[chain]))
            options.append(f"--rpc={chain}={url}")
        port = f"--http-port={free_port()}"
        await origins.keeper("init", "--standalone", "--quick-keys", port, *options)
        stage.localize(origins.home)
        yield origins
