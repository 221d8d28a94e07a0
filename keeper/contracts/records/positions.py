"""Collect every account's legs over all chains, as the input of a snapshot's margins.

    Vault records ──▶ collateral legs ─┐
    Perps records ──▶ perp legs ───────┼─▶ account → sorted legs
    Realised − settled ──▶ one leg ────┘   unsettled PnL counts immediately and is transferred later

The unsettled leg is a perp leg of size 0 whose quote (dollar balance) is the amount. It has no
notional, so it needs no margin and does not depend on a price. A gain is weighted like unrealised
profit. Its venue is the chain's vault (the collateral contract), so it never shares a key with a
position. It includes transfers to the account that wait in a vault's queue for large amounts.

An auction price, or task price, is a keeper's payment for a task that it has won.
"""

from collections.abc import Collection, Mapping
from enum import IntEnum
from functools import partial

from keeper.common.legs import Leg, LegKind
from keeper.common.memoize import memoize_by_identity
from keeper.common.units import ChainId
from keeper.contracts.port import Records, Tables, VenueReader
from keeper.contracts.records import perps, vault
from keeper.contracts.records.ledger import LossLedger, decode
from keeper.settings.network import ChainSpec, NetworkSpec

READERS: tuple[VenueReader, ...] = (vault.legs, perps.legs)

LEDGER_STATE = "transfer"
"""The key under which a snapshot stores the ledger of settled PnL (ledger.py)."""


class SystemAccount(IntEnum):
    """Accounts owned by the addresses 0 to 3, which have no private key.

    They share the auction prices. `CONSISTENCY` rewards keepers that execute the awards they win.
    """

    INSURANCE = 0
    COMMITTEE = 1
    CONSISTENCY = 2
    PROTOCOL = 3


def system_account(network: NetworkSpec, which: SystemAccount) -> bytes:
    """Return an account that receives a share of task prices. Insurance also covers bad debt."""
    return network.account(int(which).to_bytes(20, "big"))


def pool_account(network: NetworkSpec, chain: ChainId) -> bytes:
    """Return the liquidity pool's account, the counterparty of all PnL at a chain's venue.

    Raises:
        KeyError: the chain has no venue.
    """
    venue = network.chain(chain).contract("Perps")
    if venue is None:
        raise KeyError(chain)
    return network.account(venue)


def pot_account(network: NetworkSpec, venue: bytes) -> bytes:
    """Return the account in which a venue collects auction prices until it splits them."""
    return network.account(venue, 1)


# Cached by identity, because hashing a NetworkSpec costs more than most callers' work.
@partial(memoize_by_identity, maxsize=8)
def system_accounts(network: NetworkSpec) -> frozenset[bytes]:
    """Return the accounts that belong to no trader. They are never liquidated."""
    account_ids = {system_account(network, which) for which in SystemAccount}
    for spec in network.chains:
        venue = spec.contract("Perps")
        if venue is not None:
            account_ids |= {pool_account(network, spec.id), pot_account(network, venue)}
    return frozenset(account_ids)


def ledger_in(states: Mapping[str, bytes]) -> LossLedger:
    """Return the ledger of settled PnL among a snapshot's rule states."""
    return decode(states.get(LEDGER_STATE, b""))


def accounts(
    network: NetworkSpec, tables: Tables, rules: Mapping[str, bytes] | None = None
) -> dict[bytes, tuple[Leg, ...]]:
    """Return `legs_by_account` after a snapshot. Without its rule states, no PnL is settled."""
    return legs_by_account(network, tables, ledger_in(rules or {}))


def legs_by_account(
    network: NetworkSpec,
    tables: Tables,
    ledger: LossLedger,
    all_tables: Tables | None = None,
    only: Collection[bytes] | None = None,
) -> dict[bytes, tuple[Leg, ...]]:
    """Return account → legs sorted by key, over every chain that has a table.

    Args:
        network: the contents of network.json.
        tables: the records of each chain at the cut.
        ledger: the previous snapshot's ledger.
        all_tables: all records, if `tables` has those of some accounts only.
        only: those accounts. The legs of the others are then incomplete.
    """
    # `advance` settles the transfers executed by the cut. Without clocks, none of them expires.
    ledger = ledger.advance(all_tables or tables, clocks={})
    by_account: dict[bytes, list[Leg]] = {}
    for spec in network.chains:
        records = tables.get(spec.id)
        if records is None:
            continue
        for reader in READERS:
            for account, legs in reader(spec, records).items():
                by_account.setdefault(account, []).extend(legs)
        market = unsettled_market(spec, (all_tables or tables)[spec.id], ledger)
        for account, leg in _unsettled_legs(spec, records, ledger, market, only).items():
            by_account.setdefault(account, []).append(leg)
    return {
        account: tuple(sorted(by_account[account], key=lambda leg: leg.key))
        for account in sorted(by_account)
    }


def unsettled(
    spec: ChainSpec, records: Records, ledger: LossLedger, only: Collection[bytes] | None = None
) -> dict[bytes, int]:
    """Return account → µUSD realised at this chain's venue and not yet settled; no zeros.

    The `ledger` must be at the same cut as the records. `only` limits the accounts that are read.
    """
    venue = spec.contract("Perps")
    if venue is None:
        return {}
    if only is None:
        totals = perps.realised(spec, records)
        settled = {
            key[2]: amount for key, amount in ledger.settled.items() if key[:2] == (spec.id, venue)
        }
        only = {account for account, _ in totals.items() ^ settled.items()}
    amounts = {}
    for account in sorted(only):
        total = perps.realised_of(spec, records, account)
        if amount := total - ledger.settled.get((spec.id, venue, account), 0):
            amounts[account] = amount
    return amounts


def unsettled_market(spec: ChainSpec, records: Records, ledger: LossLedger) -> bytes:
    """Return the market that a venue's unsettled legs name, or empty bytes if it has none."""
    return next(iter(perps.markets(spec, records)), ledger.default_market)


def _unsettled_legs(
    spec: ChainSpec,
    records: Records,
    ledger: LossLedger,
    market: bytes,
    only: Collection[bytes] | None,
) -> dict[bytes, Leg]:
    vault_address = spec.contract("Vault")
    if vault_address is None or not market:
        return {}
    amounts = unsettled(spec, records, ledger, only)
    for (chain, _, account), amount in ledger.in_transit().items():
        if chain == spec.id:
            amounts[account] = amounts.get(account, 0) + amount
    return {
        account: Leg(spec.id, vault_address, market, LegKind.PERP, 0, amount)
        for account, amount in amounts.items()
        if amount
    }


def funding(network: NetworkSpec, tables: Tables) -> dict[tuple[ChainId, bytes, bytes], int]:
    """Return (chain, venue, market) → funding index."""
    indices = {}
    for spec in network.chains:
        records, venue = tables.get(spec.id), spec.contract("Perps")
        if records is not None and venue is not None:
            for market, index in perps.funding(spec, records).items():
                indices[spec.id, venue, market] = index
    return indices
