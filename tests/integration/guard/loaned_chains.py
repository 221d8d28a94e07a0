"""Real chains on which an owner has a loan that orders can protect."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from keeper.common.errors import LocalError
from keeper.common.storage.store import Store
from keeper.common.units import PPM
from keeper.devnet.contract_harness import MAX_UINT
from keeper.guard.drafts import draft_of
from keeper.guard.orders import calls
from keeper.guard.orders.model import Loan, OrderLimits
from keeper.guard.rescue import AUTO, GuardedAccount, GuardSettings
from keeper.guard.store import GuardStore, encode
from tests.support.guard.chains import KEEPER, closed, guard_of
from tests.support.guard.order_terms import raw, repayment, terms_of
from tests.support.guard.orders import deploy_protect, sign
from tests.support.protocols.lending import ETHER, USD, lending

OWNER = 1
ETHER_LIMITS = OrderLimits(50 * ETHER, 50 * ETHER)
FALLEN = 1_560
"""The price at which a loan of $12,000 against 10 ether has a health factor of 1.079 at Aave."""


class Loaned:
    """A loan of $12,000 against 10 ether at Aave, whose owner holds the borrowed USDC."""

    def __init__(self, env):
        self.env, self.harness, self.chain = env, env.harness, env.harness.anvil.chain
        self.owner, self.keeper = env.harness.accounts[OWNER], env.harness.accounts[KEEPER]
        self.loan = Loan(env.aave.pool.raw, raw(self.owner))

    def order(self, funds, *, owner=None, limits=None, loan=None, token=None, **changes):
        terms = terms_of(self.chain, owner or self.owner, funds)
        terms = replace(terms, limits=limits or terms.limits)
        token = token or self.env.usdc.raw
        if funds.asset != token:
            changes = {"slippage_ppm": 20_000, "price_pool": self.env.aave.pool.raw} | changes
        return repayment(terms, loan or self.loan, token, **changes)

    async def send(self, call, sender, harness=None):
        request = {"from": sender, "to": "0x" + call.to.hex(), "data": "0x" + call.data.hex()}
        rpc = (harness or self.harness).anvil.rpc
        request |= {"value": hex(call.value), "gas": hex(3_000_000)}
        sent = await rpc.call("eth_sendTransaction", [request])
        receipt = await (harness or self.harness).w3.eth.wait_for_transaction_receipt(
            sent, 30, 0.01
        )
        if not receipt["status"]:
            raise LocalError("it reverted")

    async def approved(self, order, amount=MAX_UINT, harness=None):
        await self.send(calls.approval_call(order, amount), self.owner, harness)
        return sign(order, self.harness.anvil.key(OWNER))

    @asynccontextmanager
    async def guard(
        self, *orders, venue="aave", others=None, bridges=(), market=None, ended=(), known=None
    ):
        """Yield a guard. `known` is the loan as release 0.4 stored it."""
        book = GuardStore(store := Store(":memory:"))
        account = GuardedAccount(raw(self.owner), venue, GuardSettings(0, AUTO, 10**12))
        book.save_account(account)
        book.save_signed(account, *orders)
        book.end_signed(ended, 1)
        if known:
            with store.durable() as connection:
                row = account.key, encode(known)
                connection.execute("INSERT INTO guard_known_loan VALUES (?, ?)", row)
        guard, _, chains = guard_of(self.env, others or {}, bridges, book, store, market=market)
        try:
            yield guard
        finally:
            await closed(chains)
            guard.close()

    async def status(self, *orders, **options):
        async with self.guard(*orders, **options) as guard:
            return await read(guard)

    async def rescue(self, *orders, **options):
        """Make one rescue; return it, and the status after it."""
        async with self.guard(*orders, **options) as guard:
            rescue = await prepared(guard)
            for call in rescue.sends:
                await self.send(call, self.keeper)
            return rescue, await read(guard)


async def read(guard):
    await guard.inspect()
    return guard.statuses()[0]


async def prepared(guard, status=None):
    status = status or await read(guard)
    assert status.decision.actions, status.protection.reason
    venue = guard.venues.for_account(status.account)
    (rescue,) = await venue.prepare([draft_of(status, status.decision.actions[0], 0)])
    assert not isinstance(rescue, str), rescue
    return rescue


def health(status):
    return pytest.approx(status.planned.state.health_ppm / PPM, abs=0.006)


@asynccontextmanager
async def loaned(anvil_binary):
    async with lending(anvil_binary) as env:
        await env.aave.borrow(
            env.harness.accounts[OWNER], env.weth, 10 * ETHER, env.usdc, 12_000 * USD
        )
        await deploy_protect(env.harness)
        yield Loaned(env)
