"""An order book that follows any sequence of tables equals one that reads the last of them."""

from random import Random

import pytest

from keeper.chain.index.table import EMPTY_TABLE, FOLDING
from keeper.contracts.records.intents import fills, orders
from keeper.snapshot.settlement.order_book import OVERDUE_S, OrderBook, OrderStage
from tests.support.models.clearing import A, B
from tests.support.models.orders import OUTSIDER, OrderEnv


def expected(env, tables, now):
    stages, delivered = {stage: [] for stage in OrderStage}, fills(env.network.chain(B), tables[B])
    for order in orders(env.network.chain(A), tables[A]):
        unfilled = OrderStage.EXPIRED if now > order.fill_deadline else OrderStage.WAITING
        stage = OrderStage.FILLED if (order.id, order.data_hash) in delivered else unfilled
        stages[stage].append(order)
    overdue = {o.id for o in stages[OrderStage.FILLED] if now > o.fill_deadline + OVERDUE_S}
    return {
        stage: sorted(some, key=lambda o: (o.id not in overdue, -o.input_amount, o.id))
        for stage, some in stages.items()
    }


@pytest.mark.parametrize("empty", [EMPTY_TABLE, FOLDING], ids=["keeps", "folds"])
def test_the_book_depends_only_on_the_tables_and_the_time(empty):
    env, draw, versions, unfilled = OrderEnv(), Random(1), [], []
    for chain in env.chains.values():
        chain.table = empty
    for _ in range(300):
        unfilled.append(env.open(gives=draw.randint(1, 50), life_s=draw.randint(1, 20)))
        if draw.random() < 0.3:
            env.fill(unfilled.pop(draw.randrange(len(unfilled))), OUTSIDER)
        if draw.random() < 0.3:
            closed = [draw.choice(list(env.origin_data))], ["uint256"] * 2, 0, 0
            env.chains[A].log("Intents", "Closed(bytes32,address,uint256)", *closed)
        versions.append({chain: model.table for chain, model in env.chains.items()})
    book = OrderBook(env.network)
    for tables in draw.choices(versions, k=25):
        now = env.chains[A].now + draw.randint(0, 22) + draw.choice([0, OVERDUE_S])
        book.update(tables, {A: now, B: now})
        shown = {stage: list(book.largest(stage, {})) for stage in OrderStage}
        assert shown == expected(env, tables, now)
