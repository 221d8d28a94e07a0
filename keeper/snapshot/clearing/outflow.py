"""Measure each vault's net outflow over time windows, for the circuit breakers.

    Vault records ─▶ Σ balances + Σ queued per token ─▶ NetOutflow in the token's own unit
                                                        └─ at the agreed price ─▶ OutflowReading

Deposits offset withdrawals, so moving funds in and out does not use up the limit. The Breaker
contract counts only the payments that it is asked to allow. This module sees every outflow,
including exits, the withdrawals that need no keeper. Queued tokens belong to large payments that
wait out a delay in the vault.

The contract's window begins at another time, so a release can fit there and exceed this one. The
keepers' own releases therefore do not count where the contract limits them. Exits and forged
releases count everywhere.

`BigInt` (an int of any size) and `Inline[T]` (a T without a list of its own) only set the encoding.
"""

from collections.abc import Iterable, Mapping

from keeper.common.storage.codec import BigInt, Inline
from keeper.common.units import PRICE_DECIMALS, QUOTE_DECIMALS, ChainId
from keeper.contracts.records import vault
from keeper.margin.rate_limits import NetOutflow
from keeper.margin.readings import OutflowReading
from keeper.settings.network import ChainSpec
from keeper.snapshot.clearing.veto import legitimate_leaves
from keeper.snapshot.decision_fields import ReleaseFields, fields_of
from keeper.snapshot.decisions import Context

Place = tuple[ChainId, bytes]
"""A token of a chain."""
Window = tuple[int, BigInt, BigInt]
"""Start time, balance at the start, and current balance, in the token's own unit."""
Windows = Mapping[Inline[Place], Inline[Window]]


def token_scope(token: bytes) -> bytes:
    """Return a token's breaker scope: its address as 32 bytes."""
    return token.rjust(32, b"\0")


def advance(context: Context, windows: Windows, now: int) -> dict[Place, Window]:
    """Return the windows after a view. A new token's window starts at its current balance."""
    after = dict(windows)
    for spec, records in context.chains_at_cut():
        totals = vault.totals(spec, records)
        for token in spec.tokens:
            total, place = totals.get(token.address, 0), (spec.id, token.address)
            previous = NetOutflow(token.address, *windows.get(place, (now, total, total)))
            # `left` is the last balance. `flow` adds a change, in a new window if the old ended.
            updated = previous.flow(total - previous.left, now, context.parameters.breakers)
            if (fall := previous.left - total) > 0:
                updated = updated.excusing(min(fall, _released(context, spec, token.address)))
            after[place] = updated.began, updated.before, updated.left
    return after


def _released(context: Context, spec: ChainSpec, token: bytes) -> int:
    """Return what agreed releases have paid under the contract's limit since the parent's cut.

    A queue's events do not tell a transfer from a release, so both count when they leave it.
    """
    records = context.tables[spec.id]
    if not vault.has_outflow_limit(spec, records, token):
        return 0
    paid_at_once = sum(
        release.amount
        for decision in context.executed
        if (decision.kind, decision.chain) == ("Release", spec.id)
        and (release := fields_of(decision, ReleaseFields)).token == token
        and not records.get(decision.contract, vault.QUEUED_TOPIC, decision.leaf, release.account)
    )
    finished = {
        leaf: amount
        for at in vault.vaults(spec, records)
        for leaf, paid_token, amount in vault.finished_payments(records, at.vault)
        if paid_token == token
    }
    agreed = legitimate_leaves(context.previous_states) if finished else frozenset()
    return paid_at_once + sum(amount for leaf, amount in finished.items() if leaf in agreed)


def readings(context: Context, windows: Windows) -> Iterable[OutflowReading]:
    """Yield the outflows in µUSD, skipping tokens without an agreed price."""
    for (chain, address), (began, *amounts) in sorted(windows.items()):
        token = next((t for t in context.network.chain(chain).tokens if t.address == address), None)
        price = None if token is None else context.prices.get(token.asset)
        if token is None or price is None:
            continue
        divisor = 10 ** (token.decimals + PRICE_DECIMALS - QUOTE_DECIMALS)
        before, left = (amount * price.price_e8 // divisor for amount in amounts)
        in_usd = NetOutflow(token_scope(address), began, before, left)
        yield in_usd.reading(context.parameters.breakers)
