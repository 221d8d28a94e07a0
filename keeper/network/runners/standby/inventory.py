"""Read a keeper's inventory on one chain, approve `Standby` for it, and check that it can move."""

from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

import trio

from keeper.chain.port import Call, Chain
from keeper.common.abi import calldata
from keeper.common.chains.facts import crash_refusal
from keeper.common.errors import RemoteFault
from keeper.common.failed_attempts import FailedAttempts
from keeper.common.formatting import chain_name
from keeper.common.schedule import Backoff, Schedule
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.common.units import symbol_text
from keeper.contracts.port import Call as ContractCall
from keeper.contracts.standby import FILL_GAS, MAX_AMOUNT, gas_of_fills
from keeper.network.runners.attempts import submit_attempt
from keeper.settings.network import Token
from keeper.transactions.executor import Executor
from keeper.transactions.lifecycle import MAX_IN_FLIGHT
from keeper.transactions.profiles import STANDBY_PROFILE
from keeper.transactions.request import Mode
from keeper.venues.loans.balances import Balances, ChainFunds
from keeper.venues.loans.gas_reserve import GasNeed

TICK_S = 2.0
EMPTY_S = 10.0
"""The time between two reads while there is no inventory, so that the first is approved soon."""
CHECK_S = 120.0
"""The time between two simulated transfers of a token, which show a pause or a blocked account."""
UNTIL_USABLE = Backoff(10, 10)
"""The pause between two approvals or simulations while a token is not known to be usable."""
IDLE_S = 150
"""The time between two reads without orders. With orders, each poll reads the balances."""


class Inventory:
    """The settlement account's tokens on one chain.

    Args:
        chain, contract: the chain, and its `Standby`.
        tokens: the network's tokens there.
        account, executor: the keeper's.
    """

    def __init__(
        self,
        chain: Chain,
        contract: bytes,
        tokens: Sequence[Token],
        account: bytes,
        executor: Executor,
    ) -> None:
        self._chain, self._contract, self._executor = chain, contract, executor
        self.tokens = {token.address: token for token in tokens}
        self.balances = Balances({chain.id: chain}, account, gas=executor.gas, idle_s=IDLE_S)
        allowance = calldata("allowance(address,address)", account, contract)
        self._allowances = {token: Call(token, allowance) for token in self.tokens}
        for token in self.tokens:
            self.balances.track(chain.id, token)
        self.balances.watch(chain.id, list(self._allowances.values()))
        self._refusals: dict[bytes, str] = {}
        self._checks = defaultdict[bytes, Schedule](lambda: Schedule(UNTIL_USABLE))
        self.preparations = FailedAttempts("check of the standby inventory")

    @property
    def funds(self) -> ChainFunds:
        """The last reading of the chain."""
        return self.balances.funds[self._chain.id]

    def gas(self, fills: int = 1) -> GasNeed:
        """Compare the account's gas with some fills that are due together."""
        return self.balances.gas_need(self._chain.id, gas_of_fills(fills, MAX_IN_FLIGHT))

    def endpoint_refusal(self) -> str:
        """Return why endpoints would refuse a fill in a crash, or ""."""
        cause = crash_refusal(self._chain.id, FILL_GAS, self.balances.gas_price(self._chain.id))
        return cause and f"endpoints would refuse a fill in a crash: {cause}"

    def _allowance(self, token: bytes) -> int:
        result = self.funds.views.get(self._allowances[token])
        return int.from_bytes(result.output[:32], "big") if result and result.ok else 0

    def spendable(self) -> dict[bytes, int]:
        """Return the amount of each token that `Standby` may take."""
        held = self.funds.tokens
        return {token: min(held.get(token, 0), self._allowance(token)) for token in self.tokens}

    def offered(self, *, is_live: bool) -> dict[Token, int]:
        """Return the amounts that a bid may count on: none while a fill in a crash could fail.

        A policy that only records its bids needs neither an approval nor gas.
        """
        funds = self.funds
        is_ready = not (funds.error or funds.age.stale or self.gas().is_short)
        return {
            token: funds.tokens.get(address, 0)
            if not is_live or (is_ready and not self.obstacle(address))
            else 0
            for address, token in self.tokens.items()
        }

    async def read(self) -> None:
        """Read the balances now. A failure is kept in `funds`."""
        with suppress(RemoteFault):
            await self.balances.read(self._chain.id)

    def obstacle(self, token: bytes) -> str:
        """Return why the account's balance of a token cannot be used for fills, or ""."""
        name = f"{symbol_text(self.tokens[token].asset)} on {chain_name(self._chain.id)}"
        if token in self.funds.unread:
            return f"the balance of {name} cannot be read"
        if refusal := self._refusals.get(token):
            return f"{name} cannot be used: {refusal}"
        is_unapproved = self._allowance(token) < self.funds.tokens.get(token, 0)
        return f"{name} is not approved for fills yet" if is_unapproved else ""

    async def run(
        self, is_read: Callable[[], bool], in_use: Callable[[], Collection[bytes]]
    ) -> None:
        """While `is_read`, keep the balances current and the tokens `in_use` ready for fills."""
        while True:
            if is_read():
                await self.balances.refresh(self._chain.id)
                age_s = trio.current_time() - self.funds.read_at
                if age_s >= EMPTY_S and in_use() and not any(self.funds.tokens.values()):
                    await self.read()
            for token in in_use() if self._executor.mode is Mode.LIVE else ():
                if self._checks[token].is_due(CHECK_S):
                    await self._prepare(token)
            await aligned_sleep(TICK_S)

    async def _prepare(self, token: bytes) -> None:
        held, account = self.funds.tokens.get(token, 0), self.balances.account
        if not held or self.funds.error:
            self._refusals.pop(token, None)
            return
        is_usable = False
        with self.preparations.attempt(self._chain.id):
            if self._allowance(token) < held:
                self._refusals[token] = await self._approve(token)
                await self.read()
            else:
                data = calldata("transfer(address,uint256)", self._contract, held // 2)
                result = await self._chain.simulate(Call(token, data, account))
                self._refusals[token] = "" if result.ok else f"a transfer fails: {result.reason}"
                is_usable = result.ok
        self._checks[token].finish("" if is_usable else "no transfer has succeeded")

    async def _approve(self, token: bytes) -> str:
        """Approve without a limit, since the contract takes only its caller's tokens.

        USDT accepts a new allowance only after a reset, which therefore goes first.
        """
        amount = 0 if self._allowance(token) else MAX_AMOUNT
        data = calldata("approve(address,uint256)", self._contract, amount)
        call = ContractCall(self._chain.id, token, data)
        deadline = self.funds.timestamp + STANDBY_PROFILE.lifetime_s
        outcome = await submit_attempt(
            self._executor,
            b"standby approval" + self._chain.id.to_bytes(8, "big") + token,
            lambda key: STANDBY_PROFILE.request(key, call, deadline, "approve Standby for fills"),
        )
        cause = outcome.detail or outcome.status.value
        return "" if outcome.succeeded else f"its approval has failed: {cause}"
