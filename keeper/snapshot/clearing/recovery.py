"""Recovery: whoever was given tokens by a forged transfer owes them.

    forged   victim ─ 100 ─▶ thief ─ 60 ─▶ friend
    ledger     +100           −40           −60      cleared like what was won and lost at a venue

So nothing is released to a thief, its exit is stopped, and the tokens go back. An honest account
that was given some to trouble it gives them back, and is free. What has left the vault is a bad
debt like others, which insurance pays: no more than a vault lets out at once.
"""

from collections import Counter
from collections.abc import Iterator, Mapping

from keeper.common.units import PRICE_DECIMALS, QUOTE_DECIMALS
from keeper.contracts.records.ledger import Key
from keeper.contracts.records.vault import QUEUED
from keeper.margin.adl import pro_rata
from keeper.settings.network import Token
from keeper.snapshot.clearing.balances import PAR_E8
from keeper.snapshot.decisions import Context


def recovered(context: Context) -> tuple[tuple[Key, int], ...]:
    """Return entries of the ledger for what this view sees first; they sum to zero."""
    moved = [given for given in context.forgery.found if given.amount and given.source.strip(b"\0")]
    venue = next((s for s in context.network.chains if s.contract("Perps") is not None), None)
    if not moved or venue is None:
        return ()
    at, entries = venue.contract("Perps") or b"", list[tuple[Key, int]]()
    for spec, records in context.seen_vaults():
        for token in spec.tokens:
            place = (spec.id, spec.vault, token.address)
            sums = Counter[bytes]()
            for given in moved:
                waits = records.get(spec.vault, QUEUED, given.leaf, given.source) is not None
                if (
                    given.chain,
                    given.contract,
                    given.token,
                ) == place and not waits:  # those are stopped
                    sums[given.account] += given.amount
                    sums[given.source] -= given.amount
            for who, value in _debts(context, token, sums):
                entries.append(((venue.id, at, who), value))
    return tuple(entries)


def _debts(
    context: Context, token: Token, sums: Mapping[bytes, int]
) -> Iterator[tuple[bytes, int]]:
    """Yield (account, µUSD) that it owes, less than zero for what is owed to it."""
    mark = context.prices.get(token.asset)
    price = mark.price_e8 if mark is not None else 0
    if token.asset in context.parameters.clearing.settlement_assets:
        price = PAR_E8
    unit = 10 ** (token.decimals + PRICE_DECIMALS - QUOTE_DECIMALS)
    owed = {who: got * price // unit for who, got in sorted(sums.items()) if got > 0}
    yield from owed.items()
    lost = {who: -got * price for who, got in sums.items()}
    for who, value in pro_rata(sum(owed.values()), lost).items():
        yield who, -value
