"""Run one whole keeper on given orders, without faults or rivals, and read its profit."""

from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from functools import partial
from multiprocessing import get_context

import trio

from tests.support.filler_lives.transfers import transfers_of
from tests.support.filler_lives.world import CHAINS, USD, Order, SetUp, World, run_in_world
from tests.support.trader_lives.chains import FINAL_S

POLL_S = 120
MAX_PAYMENT_S = 3 * FINAL_S


@dataclass(frozen=True, slots=True)
class Replay:
    """What the chains show after the last order is paid or has expired. Money is in µUSD.

    Args:
        profit: the change of the settlement account's USDC, with that in flight, less `gas`.
        gas: what that account paid for fills and transfers.
        filled: for each order, whether the keeper filled it.
        transfers: (seconds since the start, destination, amount) of each burn.
    """

    profit: int
    gas: int
    filled: tuple[bool, ...]
    transfers: tuple[tuple[int, int, int], ...]


def replay(choices: SetUp, orders: Sequence[Order]) -> Replay:
    """Return the result of orders that are sorted by time. It runs in a copy of this process."""
    with ProcessPoolExecutor(1, get_context("fork")) as child:
        return child.submit(run_in_world, choices, partial(_play, orders)).result()


async def _play(orders: Sequence[Order], world: World) -> Replay:
    funds, wei = sum(map(world.balance, CHAINS)), sum(map(world.gas_wei, CHAINS))
    for number, order in enumerate(orders):
        await trio.sleep(max(0, order.at_s - world.elapsed_s))
        world.open(number, order)

    def filled() -> tuple[bool, ...]:
        fills = world.own_fills()
        opened = (world.opened(number, order) for number, order in enumerate(orders))
        return tuple(order is not None and order.id in fills for order in opened)

    def is_waiting() -> bool:
        missed = (order for order, is_filled in zip(orders, filled(), strict=True) if not is_filled)
        return any(world.elapsed_s < order.at_s + order.life_s for order in missed)

    while is_waiting():  # noqa: ASYNC110  the chains are polled
        await trio.sleep(POLL_S)
    with trio.fail_after(MAX_PAYMENT_S):
        while world.unpaid():  # noqa: ASYNC110
            await trio.sleep(POLL_S)
    transfers = transfers_of(world)
    in_flight = sum(transfer.amount for transfer in transfers if transfer.minted_at is None)
    gas = (wei - sum(map(world.gas_wei, CHAINS))) * int(world.price) * USD // 10**18
    return Replay(
        sum(map(world.balance, CHAINS)) + in_flight - funds - gas,
        gas,
        filled(),
        tuple((int(one.burned_at - world.began), one.destination, one.amount) for one in transfers),
    )
