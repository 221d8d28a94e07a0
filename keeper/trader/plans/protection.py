"""Plan a protection, which runs on the trader's computer (protection.py)."""

from keeper.common.amounts import (
    dollars,
    format_units,
)
from keeper.common.errors import ConfigError
from keeper.common.units import PPM
from keeper.flows.migration import collateral_shortfall
from keeper.trader.account.figure_text import health_text
from keeper.trader.account.sealed import unknown_text
from keeper.trader.account.statement import read_statement
from keeper.trader.account.triggers import has_triggers
from keeper.trader.intents.intent import TraderIntent
from keeper.trader.intents.steps import (
    MonitorProgress,
    MonitorStep,
    MonitorTerms,
    planned_step,
)
from keeper.trader.plans.builder import PlanBuilder
from keeper.trader.protection.readiness import gas_warning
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
    ) -> TraderIntent:
        """Plan to keep the health above a floor with deposits, and then by reducing positions.

        With `exits` and no action, the floor may be 1.
        """
        has_action = bool(budget_uusd or reduce)
        if not (PPM < floor_ppm < target_ppm or (exits and not has_action and floor_ppm == PPM)):
            raise ConfigError("the health level must be above 1, and the target above the level")
        if not has_action and not exits:
            raise ConfigError(
                "no protective action is allowed",
                remedy="give --budget, --reduce, --stop or --take",
            )
        statement = read_statement(self.connection, with_requests=False)
        state = statement.state
        actions = [f"deposit from the wallet, at most {dollars(budget_uusd)} in total"] * bool(
            budget_uusd
        )
        actions += ["reduce net exposure, and hedges in steps"] * reduce
        response = (
            f"restore {format_units(target_ppm, 6)}: {', then '.join(actions)}"
            if actions
            else "warn"
        )
        level = format_units(floor_ppm, 6)
        text = f"for {duration_s} s, whenever the health is below {level}, {response}"
        goals = [f"keep the health above {level}"] * has_action
        terms = MonitorTerms(
            floor_ppm=floor_ppm,
            target_ppm=target_ppm,
            budget_uusd=budget_uusd,
            reduce=reduce,
            duration_s=duration_s,
            exits=exits,
        )
        if exits:
            text = f"{text}; {exits}"
            goals.append(str(exits))
            self.notes.append("a close is filled at the next price, which can be beyond its limit")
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
        if reduce and statement.confirmed() is None:
            self.warn("NOTHING IS REDUCED until two keepers answer, because only they see bitcoin")
        step = MonitorStep(self.steps[-1], terms, MonitorProgress())
        if warning := gas_warning(self.connection, step, state):
            self.warn(f"NOT PROTECTED: {warning}")
        self.notes.append("each deposit costs gas, and each reduction the venue's fees")
        self.notes.append("the account is protected only while this program runs")
        return self._finish("protect", ", and ".join(goals))
