"""A borrower runs `keeper guard standby --browser`, and no hash that the wallet returns is mined.

The commands must find each transaction by its event, and must not have the wallet send one twice.
"""

import io
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field, replace
from typing import Any
from unittest.mock import patch

import trio
from eth_abi.abi import encode

from keeper.cli.common import trader
from keeper.common.hashing import keccak
from keeper.devnet.contract_harness import ZERO_ADDRESS, automining
from keeper.trader.connection.session import hex_of
from tests.support.faults.anvil_client import NodeError
from tests.support.faults.owner import CONFIRM_S, Request, SafeWallet, Wallet
from tests.support.faults.stories.standby_commands import (
    Cancel,
    Escape,
    Judge,
    LockUsdc,
    StandbyCommands,
)
from tests.support.faults.story import Truth
from tests.support.faults.world import World
from tests.support.protocols.lending import USD
from tests.support.protocols.safe import deploy_safe

RESEND_S = 4.0
_EXECUTE_TYPES = "address,uint256,bytes,uint8,uint256,uint256,uint256,address,address,bytes"


class ReplacingWallet(Wallet):
    """A wallet whose user speeds up every transaction, which changes its hash."""

    async def answer(self, request: Request) -> str:
        """Send, and return another hash than the one that is mined."""
        return hex_of(keccak((await super().answer(request)).encode()))

    @property
    def executed(self) -> list[str]:
        """The function and the recipient of each transaction."""
        return [f"{hex_of(one.data[:4])} to {one.to}" for one in self.sent]

    async def confirm(self) -> None:
        """Broadcast again what a reorg has undone, until cancelled."""
        while True:
            await trio.sleep(RESEND_S)
            for transaction, chain in self.sent.items():
                if transaction.hash in self._hashes.values():  # `answer` repeats a refused one
                    chain.advance()
                    with suppress(NodeError):
                        chain.accept(transaction)


@dataclass
class SafeOwner(SafeWallet):
    """The only owner of a Safe. It pays the gas, and its call counts as its signature."""

    safe: str = field(kw_only=True)

    async def answer(self, request: Request) -> str:
        """Queue the Safe's `execTransaction` for a request."""
        call = request["transaction"]
        signature = bytes.fromhex(self.account[2:]).rjust(32, b"\0") + bytes(32) + b"\x01"
        values = call["to"], 0, bytes.fromhex(call["data"][2:]), *[0] * 4, *[ZERO_ADDRESS] * 2
        data = keccak(f"execTransaction({_EXECUTE_TYPES})".encode())[:4]
        data += encode(_EXECUTE_TYPES.split(","), (*values, signature))
        wrapped = call | {"to": self.safe, "data": hex_of(data)}
        return await super().answer({**request, "transaction": wrapped})


class BrowserCommands(StandbyCommands):
    """The wallet answers each page that a command opens."""

    transactions: int
    """How many the commands need."""

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Replace the key by the wallet, once the earlier orders are locked."""
        await super().build(world, stack)
        self._wallet = self._create_wallet()
        network, _, as_json = self._options
        self._options = network, f"--browser={self._owner}", as_json
        stack.enter_context(patch.object(trader, "BROWSER_PORT", world.machine.http_port))
        stack.enter_context(patch("webbrowser.open"))

    def _create_wallet(self) -> ReplacingWallet | SafeOwner:
        key = bytes.fromhex(self._world.machine.home.with_name("owner.key").read_text())
        return ReplacingWallet(self._owner, key, {one.id: one for one in self._world.chains})

    async def background(self, world: World) -> None:
        """Also run the wallet, which outlasts a killed command."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._wallet.confirm)
            await super().background(world)

    async def _invoke(self, words: list[str], output: io.StringIO, notes: io.StringIO) -> Any:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._wallet.visit_all, self._world.network, notes)
            shown = await super()._invoke(words, output, notes)
            nursery.cancel_scope.cancel()
        return shown

    def truth(self, world: World) -> Truth:
        """Also count the wallet's transactions."""
        truth, executed = super().truth(world), self._wallet.executed
        if len(executed) > self.transactions:
            return replace(truth, unsafe=f"the wallet has sent {executed}")
        return truth


class BrowserLock(BrowserCommands, LockUsdc):
    """An old allowance is too small, so the wallet resets it, approves and locks."""

    transactions = 3

    async def prepare(self) -> list[tuple[str, Judge]]:
        """Also set the old allowance."""
        anvil = self._usdc.chain.anvil
        await anvil.rpc.call("anvil_impersonateAccount", [self._owner])
        async with automining(anvil):
            await self._usdc.tx("approve", self._contracts[0], USD, sender=self._owner)
        return await super().prepare()


class BrowserCancel(BrowserCommands, Cancel):
    """The wallet cancels on the loan's chain, and collects the shares on the hub."""

    transactions = 2


class BrowserEscape(BrowserCommands, Escape):
    """The wallet takes a lock back, and claims the part of a penalty."""

    transactions = 2


class SafeLock(BrowserCommands):
    """A Safe without ether locks its USDC for the borrower's loan, and repeats that by mistake."""

    transactions = 2
    outside_s = StandbyCommands.outside_s + transactions * CONFIRM_S

    async def prepare(self) -> list[tuple[str, Judge]]:
        """Deploy the Safe, and make it the owner."""
        harness, lock = self._usdc.chain, f"lock {self._aave} --borrower={self._owner}"
        async with automining(harness.anvil):
            self._owner = (await deploy_safe(harness, (2,))).address
            await self._usdc.tx("mint", self._owner, 20_000 * USD)
        await harness.anvil.rpc.call("anvil_setBalance", [self._owner, "0x0"])
        return [*[(lock, self._judge_lock)] * 2, ("show", self._judge_show)]

    def _create_wallet(self) -> SafeOwner:
        signer = self._usdc.chain.accounts[2]
        return SafeOwner(signer, b"", {self._hub.id: self._hub}, safe=self._owner)
