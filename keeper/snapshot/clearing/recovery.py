"""Recover what forged decisions moved: the receiver owes the tokens or the bonus that it got.

A decision is forged if it was signed with a stolen committee key and not agreed in consensus.

    forged   victim ─ 100 ─▶ thief ─ 60 ─▶ friend
    ledger     +100           −40           −60      settled like a profit or loss at a venue

The thief therefore cannot withdraw, with keepers (a release) or without (an exit), and the tokens
go back. An honest account that was sent tokens returns them and is free again. Tokens that have
left the vault are a bad debt, which insurance pays; the vault's hourly limit bounds it.

An effect is what a contract logged for a forged decision: `source` paid `amount` to `account`. The
source is zero if there is no payer. A large decision first waits in its vault's queue, where the
committee can veto it. Its receiver owes it if it finishes nevertheless.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from keeper.chain.index.table import Table
from keeper.common.legs import Leg, LegKind
from keeper.common.units import PRICE_DECIMALS, QUOTE_DECIMALS, ChainId
from keeper.contracts.records.awards import executions
from keeper.contracts.records.ledger import Key, LossLedger
from keeper.contracts.records.perps import realised_of
from keeper.contracts.records.positions import SystemAccount, pot_account, system_account
from keeper.contracts.records.vault import queued_leaves, vaults
from keeper.margin.adl import pro_rata
from keeper.settings.network import ChainSpec, NetworkSpec, Token
from keeper.snapshot.clearing.balances import PAR_E8
from keeper.snapshot.clearing.outstanding import asset_of
from keeper.snapshot.clearing.veto import legitimate_leaves
from keeper.snapshot.decisions import Context
from keeper.snapshot.forgery import Forgery, SealEffect, logged_effects

_SPLIT_PERCENT = {
    SystemAccount.COMMITTEE: 15,
    SystemAccount.CONSISTENCY: 15,
    SystemAccount.PROTOCOL: 10,
}
"""The shares of `Perps.distribute`, which rounds them down and gives insurance the rest."""


# The ledger is the agreed record of settled profits and losses. Its `Key` is (chain, venue,
# account).
def recovery_entries(context: Context, ledger: LossLedger) -> tuple[tuple[Key, int], ...]:
    """Return the ledger entries for the forgeries that this view sees first; they sum to zero."""
    moved = [
        effect
        for effect in context.forgery.new_effects
        if effect.amount and effect.source.strip(b"\0")
    ]
    venue = next((s for s in context.network.chains if s.contract("Perps") is not None), None)
    if not moved or venue is None:
        return ()
    venue_address = venue.contract("Perps") or b""
    entries = list(_bonus_entries(context, ledger, moved))
    for spec, records in context.vaults_at_cut():
        for token in spec.tokens:
            place = (spec.id, spec.vault, token.address)
            sums = Counter[bytes]()
            for effect in moved:
                has_arrived = context.forgery.has_arrived(effect, records)
                if (effect.chain, effect.contract, effect.token) == place and has_arrived:
                    sums[effect.account] += effect.amount
                    sums[effect.source] -= effect.amount
            for account, value in _debts(context, token, sums):
                entries.append(((venue.id, venue_address, account), value))
    return tuple(entries)


def _bonus_entries(
    context: Context, ledger: LossLedger, effects: Sequence[SealEffect]
) -> Iterator[tuple[Key, int]]:
    """Yield the entries that reverse forged liquidation bonuses, which are PnL at Perps.

    An older Awards contract logs any bonus that the thief's own venue reports. It is reversed only
    as far as Perps shows an unsettled profit of the payee and an unsettled loss of the payer, so
    the reversal gives no account a debt or a claim.
    """
    booked = Counter(ledger.in_flight())

    def unsettled(key: Key) -> int:
        chain, _, account = key
        total = realised_of(context.network.chain(chain), context.tables[chain], account)
        return total - ledger.settled.get(key, 0) - booked[key]

    for effect in effects:
        spec, amount = context.network.chain(effect.chain), effect.amount
        if effect.contract != spec.contract("Awards") or not (perps := spec.contract("Perps")):
            continue
        payee, payer = (spec.id, perps, effect.account), (spec.id, perps, effect.source)
        if not context.network.contracts_on(spec.id).binds_awards:
            amount = min(amount, unsettled(payee), -unsettled(payer))
        if amount > 0:
            booked[payee] += amount
            booked[payer] -= amount
            yield from ((payee, amount), (payer, -amount))


def pot_entries(context: Context, ledger: LossLedger) -> Iterator[tuple[Key, int]]:
    """Yield the entries that reverse the auction prices of forged awards.

    The venue's pot owes them back. Anyone can split the pot with `Perps.distribute`, before or
    after keepers book that debt, and the debt then passes to the accounts that got the shares.
    """
    for spec, records in context.chains_at_cut():
        if (venue := spec.contract("Perps")) is None:
            continue
        pot = pot_account(context.network, venue)
        debt = ledger.settled.get((spec.id, venue, pot), 0) - realised_of(spec, records, pot)
        for account, price in _forged_prices(context, spec).items():
            debt += price
            yield from (((spec.id, venue, pot), price), ((spec.id, venue, account), -price))
        if debt > 0:
            shares = {which: debt * percent // 100 for which, percent in _SPLIT_PERCENT.items()}
            shares[SystemAccount.INSURANCE] = debt - sum(shares.values())
            yield (spec.id, venue, pot), -debt
            for which, share in shares.items():
                yield (spec.id, venue, system_account(context.network, which)), share


def _forged_prices(context: Context, spec: ChainSpec) -> Mapping[bytes, int]:
    """Return account → µUSD that the pot got from it, if this view shows a forged award against it.

    That is its bonuses less what their payees got. No event links a task to its leaf, so the
    prices of honest awards against the same account in the same view are included.
    """
    awards, records = spec.contract("Awards"), context.tables[spec.id]
    effects = context.forgery.new_effects
    payers = {at.source for at in effects if (at.chain, at.contract) == (spec.id, awards)}
    if not payers or not context.network.contracts_on(spec.id).binds_awards:
        return {}
    prices = Counter[bytes]()
    for execution in executions(spec, records):
        prices[execution.account] += execution.bonus
    for effect in logged_effects(spec.id, records):
        if effect.contract == awards:
            prices[effect.source] -= effect.amount
    return {account: prices[account] for account in sorted(payers) if prices[account] > 0}


def collateral_corrections(
    network: NetworkSpec,
    tables: Mapping[ChainId, Table],
    forgery: Forgery,
    rules: Mapping[str, bytes],
) -> dict[bytes, tuple[Leg, ...]]:
    """Return account → changes of collateral that undo forgeries which the ledger lacks.

    A forged leaf in a vault's queue has left the victim's balance until it is vetoed. A forged
    transfer enters the ledger one view after it is seen. Without these corrections the victim could
    be liquidated in the meantime.

    Args:
        network: the contents of network.json.
        tables: each chain's contract events at the cut.
        forgery: the forged decisions that this view sees first.
        rules: the rule states of the previous snapshot.
    """
    sums = Counter[tuple[bytes, ChainId, bytes, bytes]]()
    for chain, records in sorted(tables.items()):
        for spec in vaults(network.chain(chain), records):
            queued = queued_leaves(records, spec.vault)
            legitimate = legitimate_leaves(rules) if queued else frozenset()
            moves = [row for leaf, row in queued.items() if leaf not in legitimate]
            for effect in forgery.new_effects:
                in_this_vault = (effect.chain, effect.contract) == (chain, spec.vault)
                has_arrived = forgery.has_arrived(effect, records)
                if in_this_vault and effect.source.strip(b"\0") and has_arrived:
                    moves.append((effect.source, effect.token, effect.amount))
                    moves.append((effect.account, effect.token, -effect.amount))
            for account, token, amount in moves:
                if asset := asset_of(spec, token):
                    sums[account, chain, spec.vault, asset] += amount
    corrections: dict[bytes, tuple[Leg, ...]] = {}
    for (account, chain, vault, asset), amount in sums.items():
        leg = Leg(chain, vault, asset, LegKind.COLLATERAL, amount)
        corrections[account] = (*corrections.get(account, ()), leg)
    return corrections


def _debts(
    context: Context, token: Token, sums: Mapping[bytes, int]
) -> Iterator[tuple[bytes, int]]:
    """Yield (account, µUSD that it owes); a negative amount is owed to the account."""
    mark = context.prices.get(token.asset)
    price = mark.price_e8 if mark is not None else 0
    if token.asset in context.parameters.clearing.settlement_assets:
        price = PAR_E8  # one dollar
    unit = 10 ** (token.decimals + PRICE_DECIMALS - QUOTE_DECIMALS)
    owed = {
        account: received * price // unit
        for account, received in sorted(sums.items())
        if received > 0
    }
    yield from owed.items()
    lost = {account: -received * price for account, received in sums.items()}
    for account, value in pro_rata(sum(owed.values()), lost).items():
        yield account, -value
