"""Report coins that stay under an earlier committee's key."""

from collections import Counter
from collections.abc import Iterator, Mapping
from decimal import Decimal

from keeper.chain.bitcoin.ledger import COINS_TOPIC, decode_coins
from keeper.chain.index.table import Table
from keeper.common.condition import Condition, Remedy, check
from keeper.common.formatting import chain_name
from keeper.common.units import ChainId
from keeper.contracts.records.committee import group_key_of
from keeper.settings.network import NetworkSpec
from keeper.snapshot.bitcoin import min_payment

MOVE_S = 86_400
"""Time for a coin to move to a new key, with several fee increases. A rotation waits seven days."""
_TEXTS = {
    "coins_unmoved": (
        "has stayed under the previous group key for over a day. Members cannot spend it after the"
        " next rotation",
        "Ask every member of the previous committee to run, and to check its Bitcoin node:",
        "keeper doctor",
    ),
    "coins_stranded": (
        "is under a retired group key, for which no member signs",
        "Tell the depositors. Only their exit keys recover these coins:",
        "keeper trade bitcoin --help",
    ),
}


def coin_conditions(
    network: NetworkSpec, tables: Mapping[ChainId, Table], epoch: int, began_s: int, now_s: int
) -> Iterator[Condition]:
    """Report the coins that are worth moving, in an epoch that began at `began_s`."""
    previous, *current = (group_key_of(network, tables, epoch + step) for step in (-1, 0, 1))
    for spec in network.chains:
        if not spec.ledger or spec.id not in tables or not previous:
            continue
        amounts, minimum = Counter[str](), min_payment(spec)
        for _, data in tables[spec.id].records(spec.vault, COINS_TOPIC):
            for coin in decode_coins(data):
                if coin.committee in current or coin.value < minimum:
                    continue
                if coin.committee != previous:
                    amounts["coins_stranded"] += coin.value
                elif now_s - max(began_s, coin.time) > MOVE_S:
                    amounts["coins_unmoved"] += coin.value
        for kind, (cause, advice, command) in _TEXTS.items():
            coins = Decimal(amounts[kind]).scaleb(-spec.tokens[0].decimals)
            text = f"on {chain_name(spec.id)}, an amount of {coins:f} {cause}" if coins else ""
            yield check(kind, str(spec.id), text, Remedy(advice, command))
