"""Net opposing intents against each other, so that only the remainder must be bridged.

An intent here is a wanted transfer of one asset between two chains.

    intents (from, to, amount) ──▶ largest circulation ──▶ netted part of each + remainder

    1→2: 10, 2→3: 8, 3→1: 9        8 round the cycle       1→2: 2, 3→1: 1

The linear programme maximises the sum of the netted parts y, with 0 ≤ y ≤ amount and inflow equal
to outflow at each chain. It is a network flow problem, so integer amounts have an integer optimum.
The result is rounded and checked again.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from scipy import sparse
from scipy.optimize import linprog

from keeper.common.units import ChainId


@dataclass(frozen=True, slots=True)
class TransferRequest:
    """A request to move an amount of one asset between chains."""

    origin: ChainId
    destination: ChainId
    amount: int


def net(intents: Sequence[TransferRequest]) -> tuple[int, ...]:
    """Return how much of each intent cancels against others; every chain's sum is zero."""
    if not intents:
        return ()
    chains = sorted({chain for intent in intents for chain in (intent.origin, intent.destination)})
    row = {chain: at for at, chain in enumerate(chains)}
    count = len(intents)
    columns = np.tile(np.arange(count), 2)
    rows = [row[intent.destination] for intent in intents] + [
        row[intent.origin] for intent in intents
    ]
    signs = np.repeat((1.0, -1.0), count)
    matrix = sparse.csr_matrix((signs, (rows, columns)), shape=(len(chains), count))
    unit = max(max(intent.amount for intent in intents), 1)
    result = linprog(
        -np.ones(count),
        A_eq=matrix,
        b_eq=np.zeros(len(chains)),
        bounds=[(0.0, max(intent.amount, 0) / unit) for intent in intents],
        method="highs-ds",  # dual simplex
    )
    if result.x is None:
        return (0,) * count
    amounts = [
        min(max(round(float(share) * unit), 0), max(intent.amount, 0))
        for share, intent in zip(result.x, intents, strict=True)
    ]
    return _balanced(intents, amounts)


def _balanced(intents: Sequence[TransferRequest], amounts: list[int]) -> tuple[int, ...]:
    """Reduce the amounts until every chain's sum is exactly zero.

    Rounding leaves imbalances of single units. An excess into a chain is deducted from an intent
    into that chain, which moves the excess to the intent's origin, until it meets a deficit.
    """
    for _ in range(64 * len(amounts)):
        net_inflow: dict[ChainId, int] = {}
        for intent, amount in zip(intents, amounts, strict=True):
            net_inflow[intent.destination] = net_inflow.get(intent.destination, 0) + amount
            net_inflow[intent.origin] = net_inflow.get(intent.origin, 0) - amount
        chain = min((chain for chain, extra in net_inflow.items() if extra > 0), default=None)
        if chain is None:
            return tuple(amounts)
        chosen = max(
            (
                index
                for index, intent in enumerate(intents)
                if intent.destination == chain and amounts[index]
            ),
            key=lambda index: (net_inflow[intents[index].origin] < 0, amounts[index]),
        )
        amounts[chosen] -= min(net_inflow[chain], amounts[chosen])
    return (0,) * len(amounts)
