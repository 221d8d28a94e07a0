"""The scoreboard follows each award to its payment, and the page's rows show it."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from keeper.common.storage.store import Store
from keeper.contracts.records import bonds
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.network.auction_record import auctions_of
from keeper.network.live import auctions
from keeper.network.live.income import (
    IncomeProgress,
    PublicIncome,
    delivery_entry,
    liquidation_entry,
)
from keeper.network.live.ranking import MAX_SAMPLES, NetHistory
from keeper.network.live.scoreboard import MAX_KEPT, LiveScoreboard
from keeper.node.api.status import json_response
from keeper.node.income.ledger import IncomeLedger
from keeper.snapshot.competition.payout import PayoutRule
from keeper.snapshot.competition.tasks.task import Target
from keeper.snapshot.derive import payload_bytes
from keeper.snapshot.types import Snapshot
from tests.support.models.clearing import (
    BOND,
    ETH,
    NETWORK,
    UNIT,
    USD,
    USDC,
    WETH,
    A,
    B,
    ClearingEnv,
    address,
    fields,
    trader,
)
from tests.support.models.orders import CURRENT, KEEPERS, OUTSIDER, OrderEnv, payee
from tests.support.models.standby import StandbyEnv

FIRST, SECOND, THIRD = KEEPERS


class WatchedEnv(OrderEnv):
    """Passes its final views to a scoreboard, as a node does."""

    board: LiveScoreboard | None = None

    def start(self, store: Store) -> None:
        self.store = store
        minimum = self.parameters.clearing.transfer_minimum
        self.board = LiveScoreboard(self.network, store, self.at, minimum, FIRST)
        self.income, self.ended = IncomeLedger(store), []
        self.board.on_ended = self.ended.append

    def endings(self) -> list[str]:
        return [ended.describe() for ended in self.ended]

    def view(self, mine: bool = True, skip: int = 0) -> Snapshot:
        previous, snapshot = self.snapshot, super().view(mine, skip)
        payloads = [payload_bytes(snapshot, self.attachments)]
        if self.board is not None:
            self.board.on_final(snapshot, auctions_of(self.setting, previous, snapshot, payloads))
        return snapshot

    def rows(self) -> list[dict]:
        return [*auctions.open_rows(self.competition), *auctions.awarded_rows(self.board.state)]

    def scores(self) -> dict[bytes, tuple[int, int, int]]:
        """Return each keeper's wins, earnings and penalties, in the order of the ranking."""
        bonded = bonds.bonds(self.network.chain(A), self.chains[A].table)
        return {
            row["keeper"]: (row["wins"], row["earned_uusd"], row["slashed_wei"])
            for row in self.board.ranking(bonded, {}, {})["keepers"]
        }

    def fall(self, accounts: int = 1) -> list[bytes]:
        """Make accounts with collateral on A liquidatable on B, and return their subjects."""
        traders = [trader(number + 1) for number in range(accounts)]
        for account in traders:
            self.deposit(account, A, 1_000 * USD)
            self.chains[B].set_position(account, ETH, 4 * UNIT, -self.value(ETH, 4 * UNIT))
        self.prices[ETH] = 1_820 * 10**8
        self.view()
        return [Target(B, account, address(B, "Perps"), ETH).subject for account in traders]

    def execute_awards(self) -> None:
        """Let the winners execute their awards when their turns have begun."""
        while self.chains[B].now < max(award.start for award in self.competition.awards):
            self.view()
        for award in self.made("Award"):
            self.execute(award, fields(award)[6][0])
        self.view()

    def pay(self, order: bytes, to: bytes) -> None:
        closed = "Closed(bytes32,address,uint256)"
        self.chains[A].log("Intents", closed, [order], ["address", "uint256"], to, 1_000 * USD)

    def relay(self, kind: str) -> None:
        for decision in self.made(kind):
            if decision.leaf not in self.chains[decision.chain].used:
                self.bring(decision)
        self.view()


@pytest.fixture
def env(tmp_path):
    with closing(Store(tmp_path / "keeper.db")) as store:
        env = WatchedEnv()
        env.start(store)
        yield env


def test_a_liquidation_is_followed_from_its_commits_to_the_payment_on_the_other_chain(env):
    (task,) = env.fall()
    (opened,) = env.rows()
    assert (opened["stage"], opened["market"], opened["commits"]) == ("open", "ETH-USD", [])
    env.auction({FIRST: {task: 20 * USD}, SECOND: {task: 15 * USD}})
    (row,) = env.rows()
    assert (row["id"], row["stage"], row["commits"]) == (opened["id"], "awarded", [FIRST, SECOND])
    assert [(bid["keeper"], bid["uusd"]) for bid in row["bids"]] == [
        (FIRST, 20 * USD),
        (SECOND, 15 * USD),
    ]
    assert (row["winner"], row["price_uusd"], row["chain"]) == (FIRST, 15 * USD, f"chain {B}")

    env.execute_awards()
    row = env.rows()[-1]
    assert (row["stage"], row["executor"], row["paid_view"]) == ("executed", FIRST, None)
    earned = env.chains[B].realised[env.network.account(FIRST)]
    assert env.scores() == {FIRST: (1, earned, 0), SECOND: (0, 0, 0), THIRD: (0, 0, 0)}

    env.view()
    assert env.rows()[-1]["stage"] == "executed", "a decided transfer is not a payment"
    env.relay("Transfer")
    row = env.rows()[-1]
    assert (row["stage"], row["payment_chain"]) == ("paid", f"chain {A}")
    assert row["opened_view"] < row["award_view"] < row["executed_view"] < row["paid_view"]


def test_no_bid_is_shown_before_the_award_even_if_a_rival_has_revealed(env):
    (task,) = env.fall()
    early, late = (env.commit(keeper, {task: 17_171_717}) for keeper in (FIRST, SECOND))
    while env.competition.collecting == early.view or early.view in env.competition.late:
        env.view()
    env.reveal(early)
    env.view()
    (row,) = env.rows()
    assert (row["stage"], row["commits"]) == ("open", [FIRST, SECOND])
    assert b"17171717" not in json_response(row).body
    env.reveal(late)
    env.view()
    assert b"17171717" in json_response(env.rows()).body


@pytest.mark.slow
def test_a_missed_award_counts_its_penalty_once_it_is_taken(env):
    (task,) = env.fall()
    env.auction({FIRST: {task: 20 * USD}})
    env.board.on_failure(task, "no gas")
    while env.competition.awards:
        env.view()
    env.view()
    assert env.rows()[-1]["stage"] == "missed"
    assert env.endings() == ["missed: it expired; this keeper's attempt failed: no gas"]
    assert (env.ended[0].task, env.ended[0].view) == (task, env.board.state.auctions[0].award_view)
    assert env.scores()[FIRST] == (1, 0, 0)
    env.relay("Penalty")
    env.view()
    assert env.scores()[FIRST] == (1, 0, BOND - env.chains[A].stakes[FIRST])
    assert env.scores()[FIRST][2] == fields(env.made("Penalty")[0])[2] > 0
    env.income.value(lambda _: 2_000 * 10**8)
    cost = env.scores()[FIRST][2] * 2_000 * USD // 10**18
    assert env.income.recent_net("liquidation") == pytest.approx(-cost, abs=3)
    assert list(env.scores()) == [SECOND, THIRD, FIRST], "the only winner has the worst result"


def test_the_award_of_a_recovered_account_is_voided(env):
    (task,) = env.fall()
    env.auction({FIRST: {task: 20 * USD}})
    env.deposit(trader(1), A, 1_000 * USD)
    env.view()
    env.relay("Attestation")
    assert [row["stage"] for row in env.rows()] == ["voided"]
    assert env.endings() == ["voided: the account became healthy before an execution"]


@pytest.mark.parametrize(
    ("filler", "earned"), [(payee(FIRST), 5 * USD), (OUTSIDER, 0)], ids=["winner", "outsider"]
)
def test_a_filler_earns_the_spread_less_its_rebate_when_the_origin_pays(env, filler, earned):
    order = env.awarded({FIRST: 8 * USD, SECOND: 5 * USD})
    env.fill(order, filler)
    env.view()
    env.relay("Transfer")
    (row,) = env.rows()
    assert (row["kind"], row["stage"], row["chain"]) == ("order", "executed", f"chain {B}")
    assert env.scores()[FIRST] == (1, 0, 0)
    env.pay(order, filler)
    env.view()
    (row,) = env.rows()
    assert (row["stage"], row["payment_chain"]) == ("paid", f"chain {A}")
    assert env.scores()[FIRST] == (1, earned, 0)
    assert env.income.recent_net("filling") == earned
    assert [ended.outcome for ended in env.ended] == ["executed" if earned else "taken"]


@pytest.mark.slow
def test_a_restart_keeps_the_results_and_follows_every_running_auction(env):
    tasks = env.fall(MAX_KEPT)
    env.auction({FIRST: dict.fromkeys(tasks, 20 * USD)})
    env.awarded({SECOND: USD})
    rows = env.rows()
    env.start(env.store)
    assert env.rows() == rows
    env.execute_awards()
    earned = env.chains[B].realised[env.network.account(FIRST)]
    assert env.scores()[FIRST] == (MAX_KEPT, earned, 0)
    assert len(env.rows()) <= 3 * auctions.MAX_ROWS
    assert {one.task: one.outcome for one in env.ended} == dict.fromkeys(tasks, "executed")


@pytest.mark.slow
@pytest.mark.parametrize("outcome", ["executed", "missed"])
def test_an_own_duty_ends_once_with_its_outcome_also_after_a_restart(outcome):
    class WatchedDuties(WatchedEnv, StandbyEnv):
        pass

    with closing(Store(":memory:")) as store:
        env = WatchedDuties()
        env.start(store)
        duty = env.guarded({FIRST: 0})
        env.start(store)
        if outcome == "missed":
            env.request(duty.order, 100 * USD)
        while not env.standby.results:
            env.wait(30)
        env.view()
        assert [(one.task, one.outcome) for one in env.ended] == [(duty.order, outcome)]


def test_an_auction_that_ends_behind_many_newer_awards_is_still_shown(env):
    order = env.awarded({SECOND: USD})
    env.fill(order, OUTSIDER)
    env.auction({FIRST: dict.fromkeys(env.fall(MAX_KEPT), 20 * USD)})
    env.pay(order, OUTSIDER)
    env.view()
    assert (env.rows()[-1]["kind"], env.rows()[-1]["stage"]) == ("order", "paid")


def test_a_transfer_pays_only_the_liquidation_of_its_own_account(env):
    env.auction({FIRST: dict.fromkeys(env.fall(3), 20 * USD)})
    env.execute_awards()
    env.view()
    env.bring(next(one for one in env.made("Transfer") if one.fields[0] == trader(2)))
    env.view()
    stages = {auction.account: auction.stage for auction in env.board.state.auctions}
    assert stages == {trader(1): "executed", trader(2): "paid", trader(3): "executed"}


@pytest.mark.slow
@pytest.mark.parametrize("is_final", [True, False])
def test_an_own_receipt_counts_once_and_not_at_all_after_a_reorg(env, is_final):
    (task,) = env.fall()
    env.auction({FIRST: {task: 20 * USD}})
    (award,) = env.competition.awards
    env.income.book(liquidation_entry(award.task.id, B, 99 * USD, award.price, 0))
    if is_final:
        env.execute_awards()
    while env.competition.awards:
        env.view()
    assert env.income.net() == env.chains[B].realised.get(env.network.account(FIRST), 0)


@pytest.mark.slow
def test_a_penalty_that_was_taken_while_the_keeper_was_stopped_is_booked(env):
    (task,) = env.fall()
    env.auction({FIRST: {task: 20 * USD}})
    env.board = None
    while not env.made("Penalty"):
        env.view()
    env.relay("Penalty")
    env.view()
    env.start(env.store)
    env.view()
    (penalty,) = env.income.own_entries()
    assert penalty.gwei == (env.chains[A].stakes[FIRST] - BOND) // 10**9


@pytest.mark.parametrize(("asset", "amount"), [(USDC, 40 * USD), (WETH, 10**18 // 50)])
def test_a_payout_is_booked_when_it_arrives_and_not_when_it_expires(asset, amount):
    env, income = ClearingEnv(rules=(PayoutRule(),)), IncomeLedger(Store(":memory:"))
    public = PublicIncome(NETWORK, income, env.addresses[0], IncomeProgress())

    def view(skip: int = 0) -> Snapshot:
        snapshot = env.view(skip=skip)
        public.finish(snapshot, {block.chain: env.at(block) for block in snapshot.header.cut})
        return snapshot

    pool = system_account(NETWORK, SystemAccount.COMMITTEE)
    env.chains[A].set_balance(pool, env.token(A, asset), amount)
    ticks = env.parameters.competition.reward_ticks
    view(ticks)
    env.chains[A].elapse(2 * env.parameters.clearing.transfer_blocks)
    for decision in view(ticks).decisions:
        assert income.net() == 0
        env.bring(decision)
    view()
    assert [(row.kind, row.uusd) for row in income.totals()] == [("member_rewards", 10 * USD)]


def test_the_plot_covers_a_year_with_a_bounded_number_of_samples():
    history, hour_ms = NetHistory(), 3_600_000
    for now_ms in range(0, 365 * 24 * hour_ms, hour_ms):
        if history.is_due(now_ms):
            history.add(now_ms, [])
    assert MAX_SAMPLES // 2 <= len(history.samples) <= MAX_SAMPLES
    assert history.samples[0][0] == 0
    assert history.samples[-1][0] > 350 * 24 * hour_ms


def test_a_reward_that_arrives_during_an_upgrade_counts_once(env) -> None:
    paid, expired = b"p" * 32, b"e" * 32
    vault = address(A, "Vault")
    env.board.state.rewards = [(A, vault, leaf, SECOND, 7 * USD) for leaf in (paid, expired)]
    env.chains[A].use("Vault", paid)
    env.view()
    env.view()
    assert env.scores()[SECOND] == (0, 7 * USD, 0)


def test_a_winners_income_follows_the_lower_price_after_an_owners_reduction(env):
    (task,) = env.fall()
    env.auction({FIRST: {task: 20 * USD}, SECOND: {task: 15 * USD}})
    env.close(trader(1), ETH, B, env.competition.awards[0].task.size // 2)
    env.execute_awards()
    assert env.scores()[FIRST][1] == env.chains[B].realised[env.network.account(FIRST)] > 0


def test_a_delivery_without_an_auction_counts_once_its_keeper_has_named_its_payee():
    env = WatchedEnv(network=CURRENT)
    env.start(Store(":memory:"))
    auctioned = env.awarded({FIRST: 8 * USD})
    env.fill(auctioned, payee(FIRST))
    env.view()
    env.board.state.direct_fills.name_payees({FIRST: payee(FIRST)})
    paid = {
        auctioned: payee(FIRST),
        env.open(life_s=1): payee(SECOND),
        env.open(life_s=1): OUTSIDER,
        env.open(life_s=1, user=payee(SECOND)): payee(SECOND),  # a refund
    }
    for order, to in paid.items():
        env.pay(order, to)
    env.board.on_lost_race()
    env.view()
    env.start(env.store)
    env.board.state.direct_fills.name_payees({SECOND: payee(SECOND), THIRD: payee(SECOND)})
    env.view()
    env.view()
    assert (env.scores()[SECOND], env.scores()[THIRD]) == ((0, 10 * USD, 0), (0, 0, 0))
    rows = env.board.ranking({}, {}, {})["keepers"]
    counts = {row["keeper"]: (row["direct_fills"], row["lost_races"]) for row in rows}
    assert counts == {FIRST: (0, 1), SECOND: (1, None)}


def test_the_own_row_shows_a_delivery_until_its_payment_is_final():
    env = WatchedEnv(network=CURRENT)
    env.start(Store(":memory:"))
    env.board.state.direct_fills.name_payees({FIRST: payee(FIRST)})
    order = env.open(life_s=1)
    env.view()
    IncomeLedger(env.store).book(delivery_entry(order, A, 10 * USD, 0))

    def own_row():
        records = {FIRST: SimpleNamespace(amount=1)}
        (row,) = env.board.ranking(records, {}, {})["keepers"]
        return row["net_uusd"], row["unranked_uusd"]

    assert own_row() == (0, 10 * USD)
    env.pay(order, payee(FIRST))
    env.view()
    assert own_row() == (10 * USD, 0)
