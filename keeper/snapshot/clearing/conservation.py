"""Check that every snapshot counts each unit of value exactly once.

A result is realised when a position closes, and settled when a transfer between vault balances pays
it. Until then it is an unsettled leg: a position of size 0 whose `quote` is the amount. A vault
queues large payments for a delay.

    per chain    Σ vault balances + Σ queued      = tokens the vault holds
    per venue    Σ realised                       = 0      the pool takes the other side
    per venue    Σ settled                        = 0      a transfer moves two entries
    over chains  Σ unsettled legs                 = Σ queued transfers
                 Σ collateral legs per asset      = Σ deposits − Σ releases

Given the two zero sums, the equity of all accounts before haircuts, including the liquidity pools
and insurance, equals the value of the tokens held: one side's unrealised gain is the other's loss.
All sums are integers, so the equalities are exact.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

from keeper.chain.index.table import Table
from keeper.common.legs import LegKind
from keeper.common.units import ChainId, symbol_text
from keeper.contracts.records import perps, vault
from keeper.contracts.records.positions import ledger_in, unsettled_market
from keeper.settings.network import NetworkSpec
from keeper.snapshot.holdings import LegSources, changed_accounts, recorded_legs

Tables = Mapping[ChainId, Table]


@dataclass(frozen=True, slots=True)
class ClearingSums:
    """Both sides of the clearing sum at one cut.

    Args:
        held: (chain, token) → Σ balances + Σ queued: what the vault must hold.
        assets: asset → Σ collateral legs of all accounts, over chains.
        queued: asset → Σ queued, over chains.
        realised: chain → Σ realised of its venue.
        settled: chain → Σ settled of its venue.
        unsettled: Σ unsettled legs of all accounts less queued transfers, µUSD.
    """

    held: Mapping[tuple[ChainId, bytes], int]
    assets: Mapping[bytes, int]
    queued: Mapping[bytes, int]
    realised: Mapping[ChainId, int]
    settled: Mapping[ChainId, int]
    unsettled: int


class LegSums:
    """The sums of all accounts' legs. An update reads only the accounts whose records changed.

    The other side of each equation is read whole, so a change that is missed here is a violation.
    """

    def __init__(self) -> None:
        self._sources: LegSources | None = None
        self._amounts: dict[bytes, tuple[tuple[bytes | None, int], ...]] = {}
        """Account → (asset, amount) of each collateral leg, and (None, µUSD) if unsettled."""
        self._sums = Counter[bytes | None]()

    def update(self, network: NetworkSpec, sources: LegSources) -> tuple[dict[bytes, int], int]:
        """Return asset → Σ collateral legs, and Σ unsettled legs."""
        before, self._sources = self._sources, None  # after an error, all accounts are read
        changed = None if before is None else changed_accounts(network, sources, before)
        if changed is None:
            self._amounts, self._sums = {}, Counter()
        legs, sums = recorded_legs(network, sources, changed), self._sums
        vaults = {spec.id: spec.contract("Vault") for spec in network.chains}
        for account in legs if changed is None else changed:
            for asset, amount in self._amounts.pop(account, ()):
                sums[asset] -= amount
            if amounts := tuple(
                (leg.market, leg.size) if leg.kind is LegKind.COLLATERAL else (None, leg.quote)
                for leg in legs.get(account, ())
                # An unsettled leg names the vault as its venue.
                if leg.kind is LegKind.COLLATERAL or vaults[leg.chain] == leg.venue
            ):
                self._amounts[account] = amounts
            for asset, amount in amounts:
                sums[asset] += amount
        self._sources = sources
        return {at: total for at, total in sums.items() if at is not None and total}, sums[None]


def clearing_sums(
    network: NetworkSpec, tables: Tables, rules: Mapping[str, bytes], legs: LegSums | None = None
) -> ClearingSums:
    """Return the sums at a cut.

    Args:
        network: the contents of network.json.
        tables: each chain's contract events at the cut.
        rules: the previous snapshot's rule states: the bytes that each decision rule passes on to
            the next snapshot. They include the ledger of settled results.
        legs: the sums of an earlier call, which this one updates.
    """
    sources = LegSources(dict(tables), ledger_in(rules))
    # Book the transfers executed by the cut. Without the chains' times (`{}`), none expires.
    ledger = sources.losses.advance(tables, {})
    vault_totals: dict[tuple[ChainId, bytes], int] = {}
    queued = Counter[bytes]()
    realised: dict[ChainId, int] = {}
    settled: dict[ChainId, int] = {}
    for spec in network.chains:
        records, vault_address = tables.get(spec.id), spec.contract("Vault")
        if records is None:
            continue
        for token, amount in vault.totals(spec, records).items():
            vault_totals[spec.id, token] = amount
        realised[spec.id] = sum(perps.realised(spec, records).values())
        settled[spec.id] = 0
        if vault_address is not None:
            asset_by_token = {token.address: token.asset for token in spec.tokens}
            for vault_spec in vault.vaults(spec, records):
                waiting = vault.queued_leaves(records, vault_spec.vault)
                for _, token, amount in waiting.values():
                    if token in asset_by_token:
                        queued[asset_by_token[token]] += amount
    for (chain, _, _), amount in ledger.settled.items():
        settled[chain] = settled.get(chain, 0) + amount
    assets, unsettled = (legs or LegSums()).update(network, sources)
    unsettled -= sum(
        amount
        for (chain, _, _), amount in ledger.in_transit().items()
        if chain in tables and unsettled_market(network.chain(chain), tables[chain], ledger)
    )
    return ClearingSums(vault_totals, assets, dict(queued), realised, settled, unsettled)


def imbalances(
    network: NetworkSpec,
    tables: Tables,
    rules: Mapping[str, bytes],
    token_balances: Mapping[tuple[ChainId, bytes], int] | None = None,
) -> tuple[str, ...]:
    """Return one sentence per violated invariant; empty if all hold.

    Args:
        network: the contents of network.json.
        tables: each chain's contract events at the cut.
        rules: the previous snapshot's rule states.
        token_balances: each vault's balances at the cut according to the token contracts, if
            queried.
    """
    return violations(network, clearing_sums(network, tables, rules), token_balances)


def violations(
    network: NetworkSpec,
    sums: ClearingSums,
    token_balances: Mapping[tuple[ChainId, bytes], int] | None = None,
) -> tuple[str, ...]:
    """Return the violated invariants of sums that are already computed; see `imbalances`."""
    messages = [
        f"chain {chain}: realised results sum to {total}, not 0"
        for chain, total in sorted(sums.realised.items())
        if total
    ]
    messages += [
        f"chain {chain}: settled results sum to {total}, not 0"
        for chain, total in sorted(sums.settled.items())
        if total
    ]
    if sums.unsettled:
        messages.append(f"unsettled results sum to {sums.unsettled}, not 0")
    listed = {token.asset for spec in network.chains for token in spec.tokens}
    for asset in sorted(listed | sums.assets.keys() | sums.queued.keys()):
        legs = sums.assets.get(asset, 0) + sums.queued.get(asset, 0)
        vaults = sum(
            sums.held.get((spec.id, token.address), 0)
            for spec in network.chains
            for token in spec.tokens
            if token.asset == asset
        )
        if legs != vaults:
            messages.append(f"{symbol_text(asset)}: accounts hold {legs}, vaults {vaults}")
    for (chain, token), amount in sorted((token_balances or {}).items()):
        counted = sums.held.get((chain, token), 0)
        if counted != amount:
            messages.append(
                f"chain {chain}: the vault holds {amount} of 0x{token.hex()}, accounts {counted}"
            )
    return tuple(messages)
