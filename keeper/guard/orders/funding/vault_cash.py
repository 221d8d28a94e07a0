"""Measure the cash of a Morpho Vault V2, whose `maxWithdraw` is always 0.

Such a vault pays from its own balance, and then from its liquidity adapter. The adapter supplies to
a market of Morpho Blue, or holds the shares of a Vault V1. Another adapter's cash is not counted.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from keeper.chain.port import Call
from keeper.common.abi import calldata
from keeper.common.hashing import keccak
from keeper.guard.loans.liquidity import Liquidity, read_liquidity
from keeper.guard.orders.model import Funds
from keeper.guard.orders.reads import vault_v2_read
from keeper.venues.aave_v3.calls import first_word
from keeper.venues.block_reader import BlockReader
from keeper.venues.tokens import balance_read

_DATA_AT = 64
"""The content of a returned `bytes` follows its offset and its length."""
_VIRTUAL_SHARES = 10**6
"""Morpho Blue adds these to a market's shares."""


async def read_vault_cash(funds: Funds, reader: BlockReader) -> Liquidity:
    """Measure the asset units that a vault can pay out, or raise `RemoteFault`."""
    vault = funds.share
    source = [vault_v2_read(vault), Call(vault, calldata("liquidityData()"))]
    calls = [balance_read(funds.asset, vault), *source]
    _, *named = await reader(calls)
    if any(adapter := named[0][12:32]):
        inner, morpho = await reader(
            [Call(adapter, calldata(view)) for view in ("morphoVaultV1()", "morpho()")]
        )
        if any(inner):
            calls.append(Call(inner[12:32], calldata("maxWithdraw(address)", adapter)))
        elif any(morpho):
            market = keccak(named[1][_DATA_AT:])
            calls += (
                Call(morpho[12:32], calldata("market(bytes32)", market)),
                Call(morpho[12:32], calldata("position(bytes32,address)", market, adapter)),
            )
    cash = await read_liquidity("its vault has less cash", calls, partial(_cash, named), reader)
    return replace(cash, is_withdrawn=True)


def _cash(named: Sequence[bytes], outputs: Sequence[bytes]) -> int:
    """Return a vault's cash. Its adapter counts while the vault names the same one as before."""
    idle, adapted = first_word(outputs[0]), outputs[3:]
    if not adapted or list(outputs[1:3]) != list(named):
        return idle
    if len(adapted) == 1:
        return idle + first_word(adapted[0])
    supplied, shares, borrowed = (first_word(adapted[0][at:]) for at in (0, 32, 64))
    held = first_word(adapted[1]) * (supplied + 1) // (shares + _VIRTUAL_SHARES)
    return idle + min(max(supplied - borrowed, 0), held)
