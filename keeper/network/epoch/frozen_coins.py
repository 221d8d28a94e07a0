"""Name the coins for which a member signs no payment, because it has lost its lock on them."""

from collections.abc import Iterator, Mapping

from keeper.chain.bitcoin.ledger import COINS_TOPIC, decode_coins
from keeper.chain.index.table import Table
from keeper.common.amounts import format_units
from keeper.common.formatting import chain_name, count
from keeper.common.units import ChainId, symbol_text
from keeper.network.components import NodeComponents
from keeper.transactions.bitcoin_lock import BitcoinLock


def frozen_coins(parts: NodeComponents, tables: Mapping[ChainId, Table]) -> Iterator[str]:
    """Yield lines that list the frozen coins of each Bitcoin-family chain."""
    lock = BitcoinLock(parts.store, parts.home / "keys")
    for spec in parts.network.chains:
        if not spec.ledger or spec.id not in tables:
            continue
        coins = [
            (account, coin)
            for (account, *_), data in tables[spec.id].records(spec.vault, COINS_TOPIC)
            for coin in decode_coins(data)
            if lock.is_frozen(coin.outpoint.encode())
        ]
        if not coins:
            continue
        decimals = spec.tokens[0].decimals
        asset = symbol_text(spec.tokens[0].asset)
        total = format_units(sum(coin.value for _, coin in coins), decimals)
        yield (
            f"On {chain_name(spec.id)}, this keeper signs no payment from"
            f" {count(len(coins), 'coin')} of {total} {asset}, because it may have signed one"
            " before it lost its database:"
        )
        for account, coin in coins:
            amount = format_units(coin.value, decimals)
            yield f"  {coin.outpoint}: {amount} {asset} of account 0x{account.hex()}"
        yield (
            "The same holds for coins that arrive before the next payment. Unless a quorum has kept"
            " its databases, only the depositors' exit keys recover these coins."
        )
