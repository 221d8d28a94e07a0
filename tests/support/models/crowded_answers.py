"""Small accounts answer their margin calls while many larger ones have unfinalized events too."""

from dataclasses import replace
from enum import StrEnum, auto

from keeper.network.deploy.margin_terms import with_margin_terms
from keeper.snapshot.decisions import AttachedObservation
from keeper.snapshot.reports.events import RecentEvents
from keeper.snapshot.reports.member import member_report
from tests.support.models.clearing import ETH, UNIT, USD, USDC, WETH, A, B, trader
from tests.support.models.slow_finality import SlowNetwork, main_parameters

ANSWERING = 40
FINAL_S = 960
POOL_USD = 100_000_000
MAX_WAIT_VIEWS = 150


class Crowd(StrEnum):
    """The events of the larger accounts."""

    LIQUIDATIONS = auto()
    DEPOSITS = auto()
    DUST = auto()


class ReportingNetwork(SlowNetwork):
    """A network with a new plan's margins, whose members report every block."""

    def __init__(self) -> None:
        parameters = with_margin_terms(main_parameters(FINAL_S), [B])
        super().__init__(FINAL_S, pool_usd=POOL_USD, parameters=parameters)
        self.events = [RecentEvents(spec, 0) for spec in self.network.chains]
        self.chains[B].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)

    def open_long(self, number: int, collateral_usd: int, position_usd: int) -> bytes:
        """Open an account with a long in ether, and return it."""
        account = trader(number)
        size = position_usd * USD * UNIT // self.value(ETH, UNIT)
        self.deposit(account, B, collateral_usd * USD)
        self.chains[B].set_position(account, ETH, size, -self.value(ETH, size))
        return account

    def step(self, seconds: int = 1) -> None:
        """Let the members read the new blocks, and decide a view."""
        for events in self.events:
            chain = self.slow_chains[events.chain]
            events.extend(chain.pending_logs, chain.number + seconds)
        super().step(seconds)

    def observed(self, tick: int) -> tuple[AttachedObservation, ...]:
        """Return the members' observations with their reports."""
        report = member_report(self.setting, self.snapshot, self.events, tick).encoded
        return tuple(
            replace(seen, body=replace(seen.body, reports=report))
            for seen in super().observed(tick)
        )


def liquidated_despite_answers(crowd: Crowd, size: int) -> int:
    """Return how many of `ANSWERING` accounts are liquidated a minute after a large deposit.

    A first fall brings them near liquidation. A second one makes them unhealthy at the cut.
    """
    net = ReportingNetwork()
    position_usd = 3_840 if crowd is Crowd.LIQUIDATIONS else 3_440
    others = [net.open_long(number, 800, position_usd) for number in range(size)]
    small = [net.open_long(size + number, 600, 2_580) for number in range(ANSWERING)]
    net.settle_in()
    net.fall(4)
    _cause_events(net, crowd, others)
    assert not net.liquidated.keys() & small, "the first fall is too deep"
    for account in small:
        net.deposit(account, B, 5_000 * USD)
    for _ in range(60):
        net.step()
    net.fall(3)
    _finish_liquidations(net)
    assert all(map(net.snapshot.book.is_unhealthy, small)), "the second fall is too small"
    return len(net.liquidated.keys() & small)


def _cause_events(net: ReportingNetwork, crowd: Crowd, accounts: list[bytes]) -> None:
    match crowd:
        case Crowd.LIQUIDATIONS:
            _finish_liquidations(net)
            assert net.liquidated.keys() >= set(accounts), "the first fall is too small"
        case Crowd.DEPOSITS:
            for account in accounts:
                net.deposit(account, B, 200 * USD)
        case Crowd.DUST:
            for account in accounts:
                for chain in (A, B):
                    net.deposit(account, chain, 1, USDC)
                    net.deposit(account, chain, 1, WETH)


def _finish_liquidations(net: ReportingNetwork) -> None:
    for _ in range(MAX_WAIT_VIEWS):
        net.step()
        if not net.competition.tasks and not net.is_busy:
            return
    raise AssertionError(f"{len(net.competition.tasks)} tasks stay open")
