"""Adjust the snapshot rules for Bitcoin-family chains, which the code calls ledgers.

payments    each one pays a fee, so there is a minimum amount and a fee reserve
age         blocks take minutes and arrive at random, so state counts as old later
exposure    a quorum can spend the coins, so they secure new credit only up to its members' bonds
rotation    keepers hold two committee keys, so coins (UTXOs) must move before the older is dropped

Bitcoin has no events, so the keeper derives them: the vault's current committee key, each account's
coins, and their total (held).
"""

from collections.abc import Iterable, Mapping
from dataclasses import replace

from keeper.chain.index.table import Table
from keeper.common.legs import Leg, LegKind
from keeper.common.units import ChainId, ceil_div
from keeper.contracts.records.bonds import bonds
from keeper.contracts.records.committee import group_key_of
from keeper.contracts.records.vault import balance
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.snapshot.decisions import Context


def min_payment(spec: ChainSpec) -> int:
    """Return the amount below which a ledger's payments are not worth their fee."""
    if not spec.ledger:
        return 0
    from keeper.chain.bitcoin.networks import NETWORKS  # slow import, needed only with Bitcoin

    return NETWORKS[spec.ledger].min_deposit


def fee_reserve(spec: ChainSpec) -> int:
    """Return the fee of a payment that spends one coin at the ledger's highest fee rate."""
    if not spec.ledger:
        return 0
    from keeper.chain.bitcoin.ledger import INPUT_VSIZE, SPEND_VSIZE  # slow import
    from keeper.chain.bitcoin.networks import NETWORKS

    return (SPEND_VSIZE + INPUT_VSIZE) * NETWORKS[spec.ledger].stress_rate


def has_unmoved_coins(
    chains: Iterable[tuple[ChainSpec, Table]], began_s: int, previous_key: bytes = b""
) -> bool:
    """Return whether coins that are worth moving are still under an earlier committee's key.

    Deposits that arrived after the epoch's start, `began_s`, do not count if they have an exit key,
    with which their owner can withdraw alone. Otherwise a deposit to an old address could delay
    every committee rotation.

    Only coins under `previous_key` count. Older ones can no longer move, and a ledger learns of the
    current key only some blocks after the epoch has begun.
    """
    from keeper.chain.bitcoin.ledger import COINS_TOPIC, VAULT_KEY_TOPIC, decode_coins  # as above
    from keeper.chain.bitcoin.vault import NO_EXIT_KEY

    return any(
        (
            coin.committee == previous_key
            if previous_key
            else coin.committee != (table.get(spec.vault, VAULT_KEY_TOPIC) or b"")[:32]
        )
        and coin.value >= min_payment(spec)
        and (coin.owner == NO_EXIT_KEY or coin.time <= began_s)
        for spec, table in chains
        if spec.ledger
        for _, data in table.records(spec.vault, COINS_TOPIC)
        for coin in decode_coins(data)
    )


def signing_keys(
    network: NetworkSpec, tables: Mapping[ChainId, Table], epoch: int, spec: ChainSpec, table: Table
) -> frozenset[bytes] | None:
    """Return a ledger's keys that are not retired, or None while the hub does not show them."""
    from keeper.chain.bitcoin.ledger import VAULT_KEY_TOPIC  # slow import

    keys = [group_key_of(network, tables, epoch - age) for age in (0, 1)]
    newest = (table.get(spec.vault, VAULT_KEY_TOPIC) or b"")[:32]
    return frozenset((*keys, newest)) if all(keys) else None


def stranded_balance(context: Context, spec: ChainSpec, account: bytes) -> int:
    """Return the part of an account's balance that only coins under a retired key could pay."""
    if not spec.ledger or (table := context.tables.get(spec.id)) is None:
        return 0
    keys = signing_keys(context.network, context.tables, context.epoch, spec, table)
    return 0 if keys is None else stranded_amount(spec, table, keys, account)


def stranded_amount(spec: ChainSpec, table: Table, keys: frozenset[bytes], account: bytes) -> int:
    """Return the part of an account's balance that the coins under these keys cannot pay."""
    held = balance(spec, table, account, spec.tokens[0].address)
    return max(0, held - signable_amount(spec, table, keys, account))


def signable_amount(
    spec: ChainSpec, table: Table, keys: frozenset[bytes] | None, account: bytes
) -> int:
    """Return the most that an account's coins under the `signing_keys` pay at the highest fee."""
    from keeper.chain.bitcoin.ledger import COINS_TOPIC, INPUT_VSIZE, SPEND_VSIZE, decode_coins
    from keeper.chain.bitcoin.networks import NETWORKS

    rate = NETWORKS[spec.ledger].stress_rate
    coins = decode_coins(table.get(spec.vault, COINS_TOPIC, account) or b"")
    values = (coin.value for coin in coins if keys is None or coin.committee in keys)
    return max(0, sum(max(0, value - INPUT_VSIZE * rate) for value in values) - SPEND_VSIZE * rate)


def usual_age_s(spec: ChainSpec) -> int:
    """Return an age that a ledger's final state occasionally reaches in normal operation.

    One wait in a thousand takes 16 times the block spacing for 6 blocks, and 42 times for 24
    blocks.
    """
    if not spec.ledger:
        return 0
    from keeper.chain.bitcoin.networks import NETWORKS  # slow import, needed only with Bitcoin

    return (2 * spec.finality_depth + 10) * NETWORKS[spec.ledger].spacing_s


def age_s(context: Context, chain: ChainId) -> int:
    """Return the age of a chain's agreed block, less the usual age if the chain is a ledger."""
    usual, block = usual_age_s(context.network.chain(chain)), context.cut[chain]
    return max(0, ceil_div(context.now_ms, 1000) - block.timestamp - usual)


def capped_by_bonds(context: Context, leg: Leg) -> Leg:
    """Return coin collateral, scaled down if the vault holds more than the committee's bonds.

    This limits the network's exposure. It is no guarantee: no rule slashes a quorum that steals.
    """
    spec = context.network.chain(leg.chain)
    table = context.tables.get(leg.chain)
    if not spec.ledger or leg.kind is not LegKind.COLLATERAL or table is None:
        return leg
    from keeper.chain.bitcoin.ledger import HELD_TOPIC  # slow import, needed only with Bitcoin

    vault_balance = int.from_bytes(table.get(leg.venue, HELD_TOPIC) or b"", "big")
    price, asset = context.prices.get(leg.market), context.parameters.margin.asset_of[leg.market]
    if price is None or not vault_balance:
        return leg
    value = vault_balance * price.price_e8 // 10 ** (asset.decimals + 2)
    stake = _total_bond(context)
    return leg if stake >= value else replace(leg, size=leg.size * stake // value)


def _total_bond(context: Context) -> int:
    """Return the total bond of the committee's members, µUSD."""
    hub = context.network.hub
    records = context.tables.get(hub)
    bond_of = {} if records is None else bonds(context.network.chain(hub), records)
    stakes = [bond_of[member].amount for member in context.members if member in bond_of]
    return sum(stakes) // context.parameters.competition.bond_per_unit  # wei per µUSD
