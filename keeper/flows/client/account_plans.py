"""Plan one deposit, order or request to a pool as an intent, so that it can be resumed."""

from typing import Literal

from keeper.common.amounts import dollars
from keeper.common.formatting import chain_name, rate_text
from keeper.flows.client import perps, vault
from keeper.flows.client.errors import RefusedError
from keeper.flows.client.intent import TraderIntent
from keeper.flows.client.planning import Planner
from keeper.flows.client.statement import read_statement
from keeper.flows.client.steps import DepositTerms, PoolTerms, Units, planned_step
from keeper.flows.client.waits import waits_on
from keeper.settings.network import ChainSpec, Token
from keeper.settings.waits import wait_text
from keeper.snapshot.dust import MIN_CAPITAL_UUSD


class AccountPlanner(Planner):
    """Builds an intent of one step. Each method raises `RefusedError` if that step would fail."""

    def deposit(self, chain: ChainSpec, token: Token, amount: int) -> TraderIntent:
        """Plan a deposit from the wallet."""
        vault.check_wallet(self.connection, chain, token, amount)
        goal = f"deposit {vault.amount_text(amount, token)} on {chain_name(chain.id)}"
        terms = DepositTerms(token="0x" + token.address.hex(), amount=Units(amount))
        self.steps.append(planned_step("deposit", chain.id, goal, terms))
        final_s = waits_on(self.connection, chain.id).final_s
        self.notes.append(
            f"it is final after {wait_text(final_s)}, and a new position may wait for that"
        )
        return self._finish("deposit", goal)

    def trade(
        self, market: perps.Market, change: int, slippage_ppm: int | None, *, close: bool
    ) -> TraderIntent:
        """Plan an order that changes the position at one venue by a signed size."""
        if not close:
            self._check_opening(market, change)
        size = abs(change) if close else change
        self._add_trade(market, size, slippage_ppm, buys=change > 0, close=close)
        goal = f"{market.describe(size, close)} on {chain_name(market.chain.id)}"
        return self._finish("trade", goal)

    def lend(self, chain: ChainSpec, amount_uusd: int) -> TraderIntent:
        """Plan to move dollars from the margin account into a venue's pool."""
        if amount_uusd < MIN_CAPITAL_UUSD:
            raise RefusedError(f"a pool accepts no less than {dollars(MIN_CAPITAL_UUSD)}")
        free = read_statement(self.connection).state.free_collateral_uusd
        if self.check and free is not None and amount_uusd > free:
            raise RefusedError(
                f"the account has only {dollars(max(0, free))} of free collateral",
                remedy="deposit first, or lend less",
            )
        goal = f"lend {dollars(amount_uusd)} to the pool on {chain_name(chain.id)}"
        self._add_request("lend", chain, goal, amount_uusd)
        self.notes.append("you share the pool's profits and losses, and it secures no position")
        self.notes.append(
            "keepers drop the request if the amount is not free, or a withdrawal is open"
        )
        return self._finish("lend", f"ask to {goal}")

    def leave(self, chain: ChainSpec, part_ppm: int) -> TraderIntent:
        """Plan to move a part of the account's share of a pool back into the account."""
        goal = f"take {rate_text(part_ppm)} of your share out of the pool on {chain_name(chain.id)}"
        self._add_request("leave", chain, goal, part_ppm)
        self.notes.append("the pool pays as far as open positions allow, and the rest later")
        return self._finish("leave", f"ask to {goal}")

    def _add_request(
        self, action: Literal["lend", "leave"], chain: ChainSpec, text: str, amount: int
    ) -> None:
        self.connection.address(chain, "House")  # a venue of the first release has none
        step = planned_step(action, chain.id, text, PoolTerms(amount=Units(amount)))
        # Keepers accept a request once every chain is final, and price it one such wait later.
        step.expected_s = 2 * max(
            waits_on(self.connection, other.id).decision_s for other in self.connection.chains
        )
        self.steps.append(step)
