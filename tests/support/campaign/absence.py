"""The campaign's absence: no view is decided for more than a week, and then the keepers return.

The invariant "absence": without keepers, users get back an order's input, the legs of a flow, a
standby lock and their collateral, in full and only once. An outsider can close a position that
exceeds its credit, at no more than the liquidation bonus. The other invariants judge what follows
the return.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING

from keeper.common.units import PPM
from tests.support.campaign.chains import BONUS_PPM, ESCAPE_S, EXIT_S, HOUR, PUBLIC_S
from tests.support.campaign.invariants import require
from tests.support.campaign.orders import open_order
from tests.support.contracts import E8, ETH_USD, USD

if TYPE_CHECKING:
    from tests.support.campaign.moves import Campaign

SAVER, USER = "saver without keepers", "user without keepers"
AMOUNT = 500 * USD
ROUNDING = 10


class Absence:
    """See the module. It happens once in a run."""

    def __init__(self, run: Campaign) -> None:
        self.run = run

    def move(self, at: int, actor: str) -> None:
        """Let the keepers stay away, and users help themselves."""
        run = self.run
        flows = run.flows
        if run.counts["absences"] or any(chain.halted for chain in run.chains):
            return
        run.counts["absences"] += 1
        lock = run.standby.lock(at, hours=6) if run.standby else None
        run.fund(at, run.id(SAVER), AMOUNT)
        order, _ = open_order(run, at, 1 - at, USER, AMOUNT, spread=0)
        flow = flows.swap(at)
        for index in range(run.random.choice([1, 2])):
            flows.advance(flow, index, "prepare")
        run.leave(at, SAVER)
        self.stay_away(3 * HOUR)
        for percent in run.random.sample([90, 110], 2):
            self._liquidate(percent, recovers=True)
            self._liquidate(percent, recovers=False)
        self.stay_away(EXIT_S)
        run.leave(at, SAVER)
        self.stay_away(ESCAPE_S - EXIT_S + 6 * HOUR)
        if lock:
            refused = [bool(run.send(at, "Standby", "escape", lock.id)) for _ in range(2)]
            require(refused == [False, True], "absence", "a lock must escape exactly once")
        for _ in range(2):
            run.send(at, "Intents", "escape", order)
            for leg in flow.legs:
                run.send(leg.chain - 1, "Escrow", "escape", flow.id, leg.struct)
            flows.check_wallets(flow, is_committed=False)
            for who in (SAVER, USER):
                has = run.wallet(at, who)
                require(has == AMOUNT, "absence", f"the {who} has {has} of {AMOUNT}")
            for _ in range(6):
                run.let_pass(600)

    def stay_away(self, seconds: int, answers: Mapping[int, int] | None = None) -> None:
        """Advance the chains and their feeds, without a view. `answers` are by chain."""
        run = self.run
        run.now += seconds
        run.alive_since = run.calm_since = run.disturbed = run.now
        for at, chain in enumerate(run.chains):
            chain.go_on(run.now)
            answer = (answers or {}).get(at, run.price * E8)
            run.send(at, "ETH feed", "set_answer", answer, sender="deployer")

    def _liquidate(self, percent: int, *, recovers: bool) -> None:
        """Move the price, flag who exceeds the credit, unflag or close them, and move it back."""
        run, before = self.run, self.run.price
        run.price = before * percent // 100
        self.stay_away(60)
        flagged = [
            (at, actor)
            for at in range(2)
            for actor in run.actors
            if not run.send(at, "Perps", "flag", run.id(actor))
        ]
        run.price = before if recovers else run.price
        self.stay_away(PUBLIC_S + 60)
        for at, actor in flagged:
            if run.send(at, "Perps", "unflag", run.id(actor)):
                self._close(at, actor)
        run.price = before
        self.stay_away(60)

    def _close(self, at: int, actor: str) -> None:
        run, account = self.run, self.run.id(actor)
        bonus = run.size(at, actor) * run.price * USD * BONUS_PPM // (E8 * PPM)
        before = self._result(at, account)
        args = account, ETH_USD, run.size(at, actor), run.id("passer-by")
        refused = run.send(at, "Perps", "liquidate_public", *args)
        require(not refused or "breaker:" in refused, "absence", f"{actor} stays open: {refused}")
        cost = before - self._result(at, account)
        require(cost <= bonus + ROUNDING, "absence", f"{actor} paid {cost} for a bonus of {bonus}")
        run.counts["public"] += not refused

    def _result(self, at: int, account: bytes) -> int:
        env = self.run.chains[at].env
        _, _, unrealised = env.call("Perps", "exposure", account).value
        return int(unrealised + env.call("Perps", "realised", account).value)
