"""Find a cross-chain order by its name, and refund it without the keepers."""

import re

from keeper.common.errors import ConfigError
from keeper.trader.connection.session import Connection
from keeper.trader.intents.intent import IntentStore
from keeper.trader.intents.steps import DeliveryStep, read_step
from keeper.trader.vault import settler


def escape_order(connection: Connection, store: IntentStore, order: str) -> list[str]:
    """Refund the orders that `Client.escape` names, and return the transactions' hashes."""
    prefix = order.strip().lower().removeprefix("0x")
    if prefix == "all":
        return settler.escape_all(connection)
    if not re.fullmatch(r"[0-9a-f]{1,64}", prefix):
        raise ConfigError(f"{order!r:.80} is not an order's id, or all", where="ORDER")
    recorded = [
        bytes.fromhex(order_id[2:])
        for intent in map(store.load, store.ids() if len(prefix) < 64 else ())
        for step in map(read_step, intent.steps)
        if isinstance(step, DeliveryStep)
        and (order_id := step.progress.order)
        and (intent.id.startswith(prefix) or order_id[2:].startswith(prefix))
    ]
    known = [bytes.fromhex(prefix)] if len(prefix) == 64 else recorded
    locked = settler.locked_orders(connection, prefix, known)
    if len(locked) != 1:
        raise ConfigError(
            f"{len(locked)} open orders begin with {order!r}",
            where="ORDER",
            remedy="`keeper trade intent status` lists your intents; `all` refunds every order",
        )
    return settler.escape(connection, *locked[0])
