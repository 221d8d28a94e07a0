"""Local chains with the IDs and the public contract addresses of Base and Arbitrum.

A user's real commands work against them, with two changes to `keeper.toml` that `localize` makes.
"""

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import trio
from eth_utils.address import to_checksum_address

from keeper.bridges import known
from keeper.common.abi import calldata
from keeper.common.units import ChainId
from keeper.devnet.chains import AnvilSpec, free_port, run_anvil
from keeper.devnet.contract_harness import Contract, ContractHarness, automining
from keeper.devnet.protocols.aave import Aave, deploy_aave
from keeper.devnet.services.cctp_attester import CctpAttester
from keeper.settings.home import write_settings
from keeper.venues.deployments import section_of
from tests.support.protocols.lending import CACHE, E8, ETHER, USD

BASE, ARBITRUM, ATTESTER = ChainId(8453), ChainId(42161), 7
MESSENGER, TRANSMITTER = (known.table()["cctp"][name] for name in ("messenger", "transmitter"))

LOANS_PER_BLOCK = 50
"""At 450,000 gas each, this many fit into one block of 30 million."""


@dataclass
class Stage:
    """Aave v3 on Base, and USDC with a stand-in for CCTP on both chains."""

    harnesses: dict[ChainId, ContractHarness]
    usdc: dict[ChainId, Contract]
    weth: Contract
    feed: Contract
    aave: Aave
    service: str

    def localize(self, home: Path) -> None:
        """Point a new home's bridge at the local attester and at the stand-in contract."""
        path = home / "keeper.toml"
        lines = [
            f'service = "{self.service}"' if line.startswith("service =") else line
            for line in path.read_text().replace(TRANSMITTER, MESSENGER).splitlines()
        ]
        assert f'service = "{self.service}"' in lines
        write_settings(path, "\n".join(lines) + "\n")

    async def fund(self, account: str, base_usd: int, arbitrum_usd: int) -> None:
        """Give an account gas and USDC on both chains."""
        for chain, dollars in ((BASE, base_usd), (ARBITRUM, arbitrum_usd)):
            await self.harnesses[chain].anvil.rpc.call("anvil_setBalance", [account, hex(ETHER)])
            await self.usdc[chain].tx("mint", account, dollars * USD)

    async def open_loans(self, count: int) -> list[str]:
        """Open loans of $12,000 against 10 ether, a health factor of 1.383; return the owners."""
        harness, pool = self.harnesses[BASE], self.aave.pool
        rpc = harness.anvil.rpc
        owners = [str(to_checksum_address(f"0x{0xB0 << 152 | at:040x}")) for at in range(count)]
        await self.weth.tx("mint", harness.deployer, count * 10 * ETHER)
        await self.weth.tx("approve", pool.address, count * 10 * ETHER)
        await rpc.call("anvil_autoImpersonateAccount", [True])

        async def send_all(calls: Sequence[tuple[str, bytes]]) -> None:
            # Anvil loses most of a long series that is sent while regular blocks are mined.
            harness.anvil.is_paused = True
            await harness.anvil.mine()  # a regular block may be under way
            for at in range(0, len(calls), LOANS_PER_BLOCK):
                sent = []
                for sender, data in calls[at : at + LOANS_PER_BLOCK]:
                    request = {"from": sender, "to": pool.address, "data": "0x" + data.hex()}
                    request["gas"] = hex(450_000)
                    sent.append(await rpc.call("eth_sendTransaction", [request]))
                await rpc.call("anvil_setNextBlockBaseFeePerGas", [hex(harness.anvil.base_fee)])
                await harness.anvil.mine()
                for transaction in sent:
                    receipt = await rpc.call("eth_getTransactionReceipt", [transaction])
                    assert (receipt or {}).get("status") == "0x1", f"no loan opened: {receipt}"
            harness.anvil.is_paused = False

        supply = "supply(address,uint256,address,uint16)"
        borrow = "borrow(address,uint256,uint256,uint16,address)"
        raw = {owner: bytes.fromhex(owner[2:]) for owner in owners}
        for owner in owners:
            await rpc.call("anvil_setBalance", [owner, hex(ETHER)])
        await send_all(
            [
                (harness.deployer, calldata(supply, self.weth.raw, 10 * ETHER, raw[borrower], 0))
                for borrower in owners
            ]
        )
        usdc = self.usdc[BASE].raw
        await send_all(
            [
                (borrower, calldata(borrow, usdc, 12_000 * USD, 2, 0, raw[borrower]))
                for borrower in owners
            ]
        )
        return owners

    async def price(self, dollars: int) -> None:
        await self.feed.tx("set_answer", dollars * E8)


@asynccontextmanager
async def staged(anvil_binary: Path, *, mined: bool = True) -> AsyncIterator[Stage]:
    """Run both chains and the attester; they are like the real ones unless the caller mines."""
    async with AsyncExitStack() as stack:
        harnesses, usdc, messengers, row = {}, {}, {}, section_of("aave_v3@base")
        for chain, remote in ((BASE, ARBITRUM), (ARBITRUM, BASE)):
            spec = AnvilSpec(chain) if mined else AnvilSpec(chain, block_time_s=None)
            anvil = await stack.enter_async_context(run_anvil(anvil_binary, spec))
            harness = harnesses[chain] = ContractHarness(anvil)
            async with automining(anvil):
                token, domain = "0x" + known.tokens(chain)["USDC"].hex(), known.cctp_domain(chain)
                assert domain is not None
                usdc[chain] = await harness.copy_to(await harness.token("USDC", 6), token)
                template = await harness.deploy_own(
                    "DevCctp", domain, token, harness.accounts[ATTESTER]
                )
                cctp = messengers[domain] = await harness.copy_to(template, MESSENGER)
                await cctp.tx(
                    "addRemoteTokenMessenger", known.cctp_domain(remote), bytes(12) + cctp.raw
                )
        harness = harnesses[BASE]
        async with automining(harness.anvil):
            weth = await harness.copy_to(await harness.token("WETH", 18), row["tokens"]["WETH"], 12)
            aave, feed = await deploy_aave(harness, CACHE, row), await harness.feed(2_000 * E8)
            await aave.list_reserve(weth, feed, (8000, 8300, 10500))
            await aave.list_reserve(usdc[BASE], await harness.feed(E8), (7500, 7800, 10450))
            await aave.lend(usdc[BASE], 200_000_000 * USD)
        async with trio.open_nursery() as nursery:
            port = free_port()
            await nursery.start(CctpAttester(harness.anvil.key(ATTESTER), messengers).run, port)
            yield Stage(harnesses, usdc, weth, feed, aave, f"http://127.0.0.1:{port}")
            nursery.cancel_scope.cancel()
