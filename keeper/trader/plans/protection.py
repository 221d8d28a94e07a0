"""Plan a protection, which runs on the trader's computer (protection/watch.py)."""

from keeper.common.amounts import (
    dollars,
    format_units,
)
from keeper.common.errors import ConfigError
from keeper.common.units import PPM
from keeper.flows.migration import collateral_shortfall
from keeper.trader.account.figure_text import health_text
from keeper.trader.account.logs import AccountLogs
from keeper.trader.account.sealed import unknown_text
from keeper.trader.account.statement import Statement, read_statement
from keeper.trader.account.triggers import has_triggers
from keeper.trader.history.unhedged import unhedged_warnings
from keeper.trader.intents.intent import TraderIntent
from keeper.trader.intents.steps import (
    MonitorProgress,
    MonitorStep,
    MonitorTerms,
    planned_step,
)
from keeper.trader.plans.builder import PlanBuilder
from keeper.trader.protection.readiness import deposit_sources, obstacles
from keeper.trader.venue.price_exits import PriceExits


class ProtectionPlanner(PlanBuilder):
    """Builds an intent that protects the account."""

    def protect(
        self,
        floor_ppm: int,
        target_ppm: int,
        budget_uusd: int,
        reduce: bool,
        duration_s: int,
        exits: PriceExits | None = None,
        *,
        close_other_side: bool = False,
    ) -> TraderIntent:
        """Plan to keep the health above a floor with deposits, and then by reducing positions.

        Every protection also closes the side of a hedge that is left open alone.
        With `exits` or `close_other_side`, and no action on the health, the floor may be 1.
        """
        has_action = bool(budget_uusd or reduce)
        only_closes = (exits or close_other_side) and not has_action
        if not (PPM < floor_ppm < target_ppm or (only_closes and floor_ppm == PPM)):
            raise ConfigError("the health level must be above 1, and the target above the level")
        if not (has_action or only_closes):
            raise ConfigError(
                "no protective action is allowed",
                remedy="give --budget, --reduce, --stop, --take or --close-other-side",
            )
        statement = read_statement(self.connection, with_requests=False)
        state = statement.state
        actions = []
        if budget_uusd:
            actions.append(f"deposit from the wallet, at most {dollars(budget_uusd)} in total")
        if reduce:
            actions.append("reduce net exposure, and hedges in steps")
        response = (
            f"restore {format_units(target_ppm, 6)}: {', then '.join(actions)}"
            if actions
            else "warn"
        )
        level = format_units(floor_ppm, 6)
        text = f"for {duration_s} s, whenever the health is below {level}, {response}"
        goals = [f"keep the health above {level}"] if has_action else []
        terms = MonitorTerms(
            floor_ppm=floor_ppm,
            target_ppm=target_ppm,
            budget_uusd=budget_uusd,
            reduce=reduce,
            duration_s=duration_s,
            exits=exits,
            closes_other_side=True,
        )
        hedges = "close the other side of a hedge once a trigger or keepers close one side"
        text = f"{text}; {hedges}"
        if close_other_side:
            goals.append(hedges)
        if exits:
            text = f"{text}; {exits}"
            goals.append(str(exits))
            self.notes.append("a close is priced after it is sent, so it can be beyond its limit")
            bare = [held.chain for held in exits.positions(state) if not held.triggers]
            if any(has_triggers(self.connection, self.connection.chain(at)) for at in bare):
                self.notes.append(
                    "this computer watches these prices. Keepers can do that while it is off: use"
                    " `keeper trade account triggers`, or Stops on the page"
                )
        self.steps.append(planned_step("monitor", 0, text, terms))
        if state.health_ppm is not None:
            note = f"the health is {health_text(state.health_ppm)} now"
            if state.health_ppm < floor_ppm:
                missing = collateral_shortfall(
                    state.equity_uusd or 0, state.requirement_uusd or 0, target_ppm
                )
                note += f", so {dollars(missing)} is needed at once"
            self.notes.append("; ".join(filter(None, (note, unknown_text(statement.unknown)))))
        self._add_cautions(MonitorStep(self.steps[-1], terms, MonitorProgress()), statement)
        self.notes.append("each deposit costs gas, and each reduction the venue's fees")
        self.notes.append("the account is protected only while this program runs")
        return self._finish("protect", ", and ".join(goals))

    def _add_cautions(self, step: MonitorStep, statement: Statement) -> None:
        connection = self.connection
        for obstacle in obstacles(connection, step, statement):
            self.warn(f"NOT PROTECTED: {obstacle.text}" if obstacle.is_blocking else obstacle.text)
        held_uusd = sum(source.value_uusd for source in deposit_sources(connection, statement))
        if 0 < held_uusd < step.terms.budget_uusd:
            self.warn(f"the wallet holds only {dollars(held_uusd)} of the budget")
        if connection.wallet:
            self.warn("NOT AUTOMATIC: keep the page open, and confirm each action in your wallet")
        closes = bool(step.terms.closes_other_side)
        for warning in unhedged_warnings(AccountLogs(connection), statement, closes=closes):
            self.warn(warning)
