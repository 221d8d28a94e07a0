"""Economic properties of funds that fall short.

"uncovered pool": a loan that leaves a pool's cover below 1 is refunded in full, with that reason.
"locked bond": a lock for an award takes nothing from the winner, and ends with its lifetime.
"bad debt": nobody buys a pool whose value depends on a bankrupt trader, and the lender is told so.
"lost advance": members raise an alert while a vanished deposit uses a chain's allowance.
"""

from dataclasses import replace
from random import Random

from keeper.network.status.report_checks import advance_conditions
from keeper.node.monitoring.conditions import alerts_of
from keeper.snapshot.clearing.valuation import covers_in
from keeper.snapshot.queries.outcomes import Refusal
from keeper.snapshot.reports.agreement import DOUBT_S
from tests.support.campaign.economy import FAST_S, HUB, LARGE, SLOW_S, Economy
from tests.support.campaign.reports import CONFIRMATIONS, funded
from tests.support.contracts import USD

SHORTFALL_PROPERTIES = ("uncovered pool", "locked bond", "bad debt", "lost advance")
POOL, ALLOWANCE = 100_000, 15_000


def _equity_usd(net: Economy, who: str) -> float:
    """Return an account's equity. One that has lent all its money has no margin."""
    margin = net.snapshot.margins.get(net.id(who))
    return margin.equity / USD if margin else 0


class UncoveredPoolRun:
    """The price rises until a pool's cover is below 1, and no keeper bids for its deleveraging."""

    def __init__(self, seed: int) -> None:
        self.draw, self.net = Random(seed), Economy((SLOW_S, FAST_S)[seed % 2])

    def play(self) -> dict[str, str]:
        """Return the violated property with a detail."""
        net = self.net
        net.lend(LARGE, "lender", POOL)
        net.settle()
        net.enter((LARGE, "long", POOL * self.draw.uniform(0.8, 1.2)))
        while self._shortfall_usd() < POOL / 50:
            net.price *= 1.02
            net.let_pass(net.final_s + 300)
        dollars = int(self._shortfall_usd() * self.draw.uniform(0.1, 0.5))
        net.lend(LARGE, "newcomer", dollars)
        reasons = []
        for _ in range(12):
            net.let_pass(net.final_s + 300)
            reasons += [outcome.reason for outcome in net.snapshot.outcomes]
        kept = _equity_usd(net, "newcomer")
        if reasons != [Refusal.POOL_UNCOVERED] or kept < 0.99 * dollars:
            return {"uncovered pool": f"the newcomer has ${kept:,.0f} of ${dollars:,}: {reasons}"}
        return self._lock_winners_bond()

    def _lock_winners_bond(self) -> dict[str, str]:
        """Deleverage the pool. An outsider locks the winner's bond, until the lock expires."""
        net, hub = self.net, self.net.chains[HUB].env
        net.liquidate()
        award = net.awards[0]
        (decision,) = (one for one in net.snapshot.state.outstanding if one.leaf == award.leaf)
        place = *net.sealed[award.leaf], decision.chain, decision.contract
        stakes = [hub.call("Bonds", "stake", award.ranks[0]).value[:2]]
        net.must(HUB, "Bonds", "lock", *place, decision.fields)
        for seconds in (1, hub.call("Bonds", "parameters").values[3]):
            net.let_pass(seconds)
            net.send(HUB, "Bonds", "unlock", award.task.id)
            stakes.append(hub.call("Bonds", "stake", award.ranks[0]).value[:2])
        bonds, locked = zip(*stakes, strict=True)
        is_right = len(set(bonds)) == 1 and list(map(bool, locked)) == [False, True, False]
        return {} if is_right else {"locked bond": f"the bond and its locked part were {stakes}"}

    def _shortfall_usd(self) -> float:
        pool = covers_in(self.net.snapshot.state.rules)[self.net.chains[LARGE].spec.id]
        return (pool.requirement - pool.value) / USD


class BadDebtRun:
    """The price falls until a trader is bankrupt, and no keeper bids for its liquidation."""

    def __init__(self, seed: int) -> None:
        self.draw, self.net = Random(seed), Economy((SLOW_S, FAST_S)[seed % 2])

    def play(self) -> dict[str, str]:
        """Return the violated property with a detail."""
        net, dollars = self.net, self.draw.randint(1_000, POOL)
        net.lend(LARGE, "lender", POOL)
        net.settle()
        net.enter((LARGE, "long", POOL * self.draw.uniform(0.8, 1.2)))
        while net.margin("long").equity > -POOL * USD // 20:
            net.price *= 0.98
            net.let_pass(net.final_s + 300)
        net.lend(LARGE, "newcomer", dollars)
        reasons = []
        for _ in range(12):
            net.let_pass(net.final_s + 900)
            reasons += [outcome.reason for outcome in net.snapshot.outcomes]
        kept = _equity_usd(net, "newcomer")
        if reasons != [Refusal.BAD_DEBT] or kept < 0.99 * dollars:
            return {"bad debt": f"the newcomer has ${kept:,.0f} of ${dollars:,}: {reasons}"}
        return {}


class LostAdvanceRun:
    """A deposit backs credit and is reverted. The governor then changes the allowance."""

    def __init__(self, seed: int) -> None:
        self.dollars, self.net = Random(seed).randint(1_000, ALLOWANCE), funded(ALLOWANCE)

    def play(self) -> dict[str, str]:
        """Return the violated property with a detail."""
        net = self.net
        with net.reverted(HUB):
            net.put("owner", self.dollars)
            net.let_pass(CONFIRMATIONS)
            net.request(LARGE, "owner", self.dollars // 11)
            net.let_pass(1)
            shown = [self._has_alert()]
        for seconds in (1, DOUBT_S):
            net.let_pass(seconds)
        net.wait(2)
        shown.append(self._has_alert())
        margin = net.parameters.margin
        chains = (replace(margin.chains[HUB], allowance=(ALLOWANCE - 1) * USD), *margin.chains[1:])
        governed = replace(net.parameters, margin=replace(margin, chains=chains))
        net.setting = replace(net.setting, parameters=governed)
        net.let_pass(1)
        shown.append(self._has_alert())
        detail = f"the alert before the reorg, after it, and after the governor's change: {shown}"
        return {} if shown == [False, True, False] else {"lost advance": detail}

    def _has_alert(self) -> bool:
        return bool(alerts_of(advance_conditions(self.net.snapshot.state.rules)))
