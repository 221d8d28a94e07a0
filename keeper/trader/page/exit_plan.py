"""Offer the exit without keepers on the page, and plan its next steps.

A step does only what is due, so the start and the payment are separate intents.
"""

from dataclasses import replace

from keeper.settings.waits import wait_text
from keeper.trader import AccountExit, Client, RefusedError, TraderIntent
from keeper.trader.account.keepers.silence import silence_text
from keeper.trader.intents.steps import ExitTerms, planned_step
from keeper.trader.plans.planner import Planner
from keeper.trader.vault.exit import DUE


def exit_notices(client: Client) -> list[str]:
    """Return the page's notices. It shows the exit's form only while there is one."""
    held = [one for one in client.exit_status().vaults if one.held or one.queued]
    notices = [str(one) for one in held if one.state != "not started"]
    if any(one.state == "not started" for one in held) and (
        silence := silence_text(client.connection)
    ):
        notices.append(f"{silence}. The tab Exit withdraws without them")
    return notices


def plan_exit(client: Client, *, cancel: bool) -> TraderIntent:
    """Plan what is due. A chain that cannot be read does not prevent the exit on the others."""
    status = client.exit_status()
    unread = frozenset(one.chain for one in status.vaults if one.state == "unknown")
    planner = _ExitPlanner(replace(client.connection, skipped=unread), check=False)
    return planner.cancel(status) if cancel else planner.exit(status)


class _ExitPlanner(Planner):
    """Builds the intent that advances each exit that is due."""

    def exit(self, status: AccountExit) -> TraderIntent:
        """Plan a step for each chain that has something to start or to pay.

        Raises:
            RefusedError: nothing is due.
        """
        due = [one for one in status.vaults if one.state in DUE]
        if not due:
            raise RefusedError("; ".join(map(str, status.vaults)) or "the account holds no tokens")
        for one in due:
            tokens = ", ".join(map(str, (*one.held, *one.queued)))
            text = f"pay {tokens} on chain {one.chain} to your wallet"
            if one.state != "ready":
                text = (
                    f"start the exit of {tokens} on chain {one.chain}, which you can finish here"
                    f" after {wait_text(one.ready_in_s)}"
                )
            self.steps.append(planned_step("exit", one.chain, text, ExitTerms()))
        for one in status.vaults:
            if one.state not in ("not started", "ready"):
                self.warn(str(one))
        self.notes += status.notes
        verb = "finish" if any(one.state == "ready" for one in due) else "start"
        return self._finish("exit", f"{verb} the exit without keepers")

    def cancel(self, status: AccountExit) -> TraderIntent:
        """Plan to end each exit that was started.

        Raises:
            RefusedError: there is none.
        """
        for one in status.vaults:
            if one.state not in ("not started", "unknown"):
                text = f"end the exit on chain {one.chain}, whose tokens stay in the account"
                self.steps.append(planned_step("exit", one.chain, text, ExitTerms(cancel=True)))
        if not self.steps:
            raise RefusedError("no exit has been started")
        return self._finish("exit", "cancel the exit")
