"""Let confirmed deposits count for credit before they are final, within an allowance.

    confirmed, and credit is requested ─▶ advanced ─┬▶ final ─▶ its share of the allowance is free
                                                    └▶ vanished ─▶ the credit is revoked

A chain's advances stay within its `allowance`, and all of them within half of the insurance fund,
which bears the loss if a reorg removes a deposit. A vanished deposit keeps its share until the
governor changes the allowance, so that reorgs cannot repeat the loss.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace

from keeper.common.legs import Leg
from keeper.common.units import ChainId, ceil_div
from keeper.contracts.records import perps
from keeper.contracts.records.perps import CreditRequest
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.settings.rules import MIN_CAPITAL_UUSD
from keeper.snapshot.clearing.outstanding import is_fresh
from keeper.snapshot.decisions import Context
from keeper.snapshot.reports.answers import deposit_leg, final_deposits, is_priced
from keeper.snapshot.reports.facts import (
    MAX_CONFIRMED,
    NO_FACT,
    AgreedReports,
    DepositAdvance,
    FactKey,
    FactKind,
    Unfinalized,
)

Advances = Mapping[FactKey, DepositAdvance]


def next_advances(
    context: Context, agreed: AgreedReports, requests: Sequence[CreditRequest]
) -> Advances:
    """Return the advances after this view, given its facts and its reported requests."""
    advances, used = _continued(context, agreed), Counter[ChainId]()
    waiting = sorted(
        key
        for key, fact in agreed.facts.items()
        if key[0] is FactKind.CONFIRMED
        and key not in agreed.doubted
        and fact.level > advances.get(key, NO_FACT).level
    )
    if not waiting:
        return advances
    for key, advance in advances.items():
        used[key[1]] += _value(context, key, advance)
    fund = context.book.equity(system_account(context.network, SystemAccount.INSURANCE)) or 0
    asking = {request.account for request in requests}
    final = [perps.unanswered_credit_requests(*chain) for chain in context.chains_at_cut()]
    for key in waiting:
        _, chain, account, _, _ = key
        has_request = account in asking or any(account in unanswered for unanswered in final)
        if not has_request or (key not in advances and len(advances) >= MAX_CONFIRMED):
            continue
        old = advances.get(key)
        held = _value(context, key, old) if old else 0
        room = min(_allowance(context, chain) - used[chain], fund // 2 - used.total())
        new = _largest_advance(context, key, agreed.facts[key].level, held + room, old)
        if new and (added := _value(context, key, new) - held) >= MIN_CAPITAL_UUSD:
            advances[key] = new
            used[chain] += added
    return advances


def _continued(context: Context, agreed: AgreedReports) -> dict[FactKey, DepositAdvance]:
    """Return the advances that are neither final nor released by the governor."""
    advances = {}
    for key, advance in agreed.advances.items():
        _, chain, account, _, _ = key
        allowance = _allowance(context, chain)
        if advance.lost:
            if allowance == advance.allowance:
                advances[key] = advance
        elif final_deposits(context, key) < advance.level:
            advances[key] = replace(advance, allowance=allowance)
            # A deposit often returns in a later block, but by then insurance may have paid.
            is_late = context.cut[chain].timestamp > advance.granted_s
            is_gone = agreed.facts.get(key, NO_FACT).level < advance.level
            if is_gone and (is_late or (context.book.equity(account) or 0) < 0):
                advances[key] = replace(advances[key], lost=_value(context, key, advance))
    return advances


def _largest_advance(
    context: Context, key: FactKey, level: int, max_uusd: int, old: DepositAdvance | None
) -> DepositAdvance | None:
    """Return the advance of a sum of deposits, or None if it has no fresh price or cannot rise."""
    leg = deposit_leg(context, key, level)
    if not is_priced(context.book.marks, leg) or not is_fresh(context, (leg,)):
        return None
    price = max(context.prices[leg.market].price_e8, old.price_e8 if old else 0)
    level -= max(0, leg.size - max_uusd * _unit(context, leg) // price)
    if old and (old.lost or level <= old.level):
        return None
    return DepositAdvance(level, price, context.now_ms // 1000, _allowance(context, key[1]))


def _allowance(context: Context, chain: ChainId) -> int:
    return context.parameters.margin.chain_of[chain].allowance


def _unit(context: Context, leg: Leg) -> int:
    """Return the divisor of size · price that gives µUSD."""
    return int(10 ** (context.parameters.margin.asset_of[leg.market].decimals + 2))


def _value(context: Context, key: FactKey, advance: DepositAdvance) -> int:
    """Return the µUSD of the allowance that an advance uses."""
    leg = deposit_leg(context, key, advance.level)
    return advance.lost or ceil_div(leg.size * advance.price_e8, _unit(context, leg))


def with_advances(context: Context, unfinalized: Unfinalized, advances: Advances) -> Unfinalized:
    """Return the rules' inputs with the advanced collateral and the vanished deposits."""
    advanced, vanished = dict[bytes, list[Leg]](), set[bytes]()
    for key, advance in sorted(advances.items()):
        if final_deposits(context, key) >= advance.level:
            continue
        if unfinalized.facts.get(key, NO_FACT).level >= advance.level:
            advanced.setdefault(key[2], []).append(deposit_leg(context, key, advance.level))
        else:
            vanished.add(key[2])
    return replace(unfinalized, advanced=advanced, vanished=frozenset(vanished))
