"""Lookups over one view, and the checks that every policy makes before it acts.

A check (`price_fault`, `breaker_fault`) returns the reason not to act, or an empty string. A
missing price always fails the check.

A task's `market` is the debt asset to repay or the perpetual to close. Its `terms` hold the
liquidation bonus per collateral asset or perpetual, and `loan` is the flash loan available.
"""

from collections.abc import Collection

from keeper.common.units import PPM, symbol_text
from policies.interface.legs import LEG_BYTES, Account, Leg, leg_at
from policies.interface.view import Breaker, Depth, Gas, Holding, MarketView, Price, Task
from policies.lib import sizing

INCREASE, REDUCE, LIQUIDATE = 1, 3, 4
"""The actions that a circuit breaker can stop."""
STOPPED = 2
"""The level at which a circuit breaker stops an action."""
EVERYWHERE = bytes(32)
"""The scope of a global circuit breaker."""


class ViewIndex:
    """A view indexed by key, built once per call of `decide`."""

    def __init__(self, view: MarketView) -> None:
        self.view = view
        task_accounts = {task.account for task in view.tasks}
        self.accounts: dict[bytes, Account] = {
            account.account: account
            for account in view.accounts
            if account.account in task_accounts
        }
        """Accounts that tasks are about."""
        self.prices: dict[bytes, Price] = {price.market: price for price in view.prices}
        self.gas: dict[int, Gas] = {gas.chain: gas for gas in view.gas}
        self.depth: dict[tuple[int, bytes], list[Depth]] = {}
        for curve in view.depth:
            self.depth.setdefault((curve.chain, curve.market), []).append(curve)
        self.holdings: dict[tuple[int, bytes], Holding] = {
            (holding.chain, holding.asset): holding for holding in view.inventory
        }

    def gas_cost(self, chain: int, units: int) -> int | None:
        """Return µUSD of an execution on a chain, or None when its gas price is unknown."""
        gas = self.gas.get(chain)
        if gas is None:
            return None
        return sizing.gas_cost(units, gas.price_wei, gas.coin_price)

    def free(self, chain: int, asset: bytes) -> int:
        """Return the amount of an asset on a chain that is neither reserved nor in flight."""
        holding = self.holdings.get((chain, asset))
        return 0 if holding is None else max(0, holding.available - holding.reserved)

    def sale_curves(self, task: Task, asset: bytes) -> list[Depth]:
        """Return the price impact curves for selling an asset into the task's debt asset."""
        curves = self.depth.get((task.chain, asset), ())
        # `bought` is the asset that the sale yields; empty means whichever the task repays.
        return [curve for curve in curves if curve.bought in (b"", task.market)]

    def legs_at(self, account: Account, task: Task) -> list[Leg]:
        """Return the account's legs in the task's venue."""
        prefix = task.chain.to_bytes(8, "big") + task.venue
        packed = account.legs
        return [
            leg_at(packed, at)
            for at in range(0, len(packed), LEG_BYTES)
            if packed.startswith(prefix, at)
        ]

    def price_fault(self, markets: Collection[bytes], max_age_ms: int) -> str:
        """Return a message about the first market without a usable price, or an empty string."""
        for market in sorted(markets):
            price = self.prices.get(market)
            if price is None or price.price <= 0:
                return f"no price for {symbol_text(market)}"
            if price.age_ms > max_age_ms:
                return f"the price of {symbol_text(market)} is {price.age_ms} ms old"
        return ""

    def stopped(self, action: int, chain: int, market: bytes, account: bytes) -> bool:
        """Return whether a breaker stops an action for an account in a market of a chain."""
        scopes = (EVERYWHERE, f"chain:{chain}".encode().ljust(32, b"\0"), market, account)
        return any(
            breaker.action == action and breaker.scope in scopes
            for breaker in active_stops(self.view)
        )

    def breaker_fault(self, task: Task) -> str:
        """Return a message if a circuit breaker stops the task, or an empty string."""
        stopped = self.stopped(LIQUIDATE, task.chain, task.market, task.account)
        return "a breaker stops liquidations" if stopped else ""


def active_stops(view: MarketView) -> list[Breaker]:
    """Return the circuit breakers that stop an action and have not expired."""
    return [
        breaker
        for breaker in view.breakers
        if breaker.level >= STOPPED and not 0 < breaker.until_ms <= view.now_ms
    ]


def own_funds_needed(task: Task, size: int) -> int:
    """Return the own funds that a liquidation spends: none if the flash loan covers all of it."""
    return size if is_lending(task) and size > task.loan else 0


def is_lending(task: Task) -> bool:
    """Return whether the task repays one asset to seize another."""
    return any(term.asset != task.market for term in task.terms)


def bonuses_of(view: MarketView) -> dict[bytes, int]:
    """Return the bonus of each of the network's tasks in a view, in µUSD."""
    prices = {price.market: price for price in view.prices}
    return {
        task.task: sizing.value_floor(task.max_size, price.price, price.decimals)
        * task.terms[0].bonus_ppm
        // PPM
        for task in view.tasks
        if task.terms and (price := prices.get(task.market))
    }
