"""Orders and quotes for the tests of unwinds on unmodified Aave v3 and Uniswap v3."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, cast

from keeper.bridges.port import BridgeCall
from keeper.chain.port import Chain
from keeper.common.units import NO_DEBT
from keeper.devnet.chains import Anvil
from keeper.devnet.contract_harness import Contract
from keeper.guard.unwind.check import quote_unwind
from keeper.guard.unwind.order import SignedOrder
from keeper.guard.unwind.quote import UnwindQuote
from keeper.transactions.sessions.session import read_chain
from keeper.venues.loans.position import Position, TokenPosition
from keeper.venues.swaps.uniswap_v3 import Dex
from tests.support.guard.chains import order_of
from tests.support.protocols.lending import E8, Lending

OWNER, GUARD, OUTSIDER = 1, 6, 7
"""Indexes of the chain's funded accounts."""


class _ConnectingChain:
    """Connects for each request, so that a quote can be used after `quoted` has returned."""

    def __init__(self, anvil: Anvil) -> None:
        self.id, self._url = anvil.chain, anvil.url

    def __getattr__(self, name: str) -> Any:
        return lambda *values: read_chain(
            [self._url], self.id, lambda client: getattr(client, name)(*values)
        )


def raw(address: str) -> bytes:
    return bytes.fromhex(address[2:])


def v2_order(env: Lending, **changes: Any) -> Any:
    """Return the owner's order for `UnwindV2`, which only the guard may execute."""
    limits = {"max_amount": 10**12, "executor": raw(env.harness.accounts[GUARD])}
    return order_of(env, OWNER, **(limits | changes))


async def quoted(
    env: Lending,
    signed: SignedOrder,
    token: Contract,
    price: int,
    routes: Any = None,
    router: Contract | None = None,
) -> tuple[Position, UnwindQuote]:
    """Return the owner's position, with one collateral at a threshold of 83 %, and its quote."""
    anvil, owner = env.harness.anvil, env.harness.accounts[OWNER]
    collateral = await (await env.aave.a_token(token)).call("balanceOf", owner)
    owed = (await env.aave.pool.call("getUserAccountData", owner))[1] // 100
    position = Position(
        raw(owner), anvil.chain, min(await env.aave.health(owner) // 10**12, NO_DEBT),
        (TokenPosition(env.usdc.raw, "USDC", 6, owed, E8),) if owed else (),
        (TokenPosition(token.raw, "SHARE", 18, collateral, price * E8, 830_000),),
    )  # fmt: skip
    dex = Dex(anvil.chain, (router or env.dex.router02).raw, env.dex.quoter.raw)
    sender = raw(env.harness.accounts[GUARD])
    quote = await read_chain(
        [anvil.url],
        anvil.chain,
        lambda port: quote_unwind(port, signed, position, dex, sender, routes),
    )
    sale = quote.sale and replace(quote.sale, chain=cast(Chain, _ConnectingChain(anvil)))
    return position, replace(quote, sale=sale)


async def send(env: Lending, calls: Sequence[BridgeCall]) -> None:
    """Send a quote's calls as the guard."""
    assert calls
    for call in calls:
        await env.harness.send(
            "0x" + call.to.hex(), "0x" + call.data.hex(), env.harness.accounts[GUARD]
        )
