"""A policy over a record of a node: it wins what it would have won, and pays that price."""

from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
from typer.testing import CliRunner

from keeper.cli.policy import records
from keeper.cli.policy.app import app
from policies.api import DEBT, USD, Act, FillingPolicy, MarketView, legs_of, setting
from policies.authoring.sample_views import crash_views
from policies.backtest.notebook import run
from policies.backtest.records.own_record import shadow
from policies.backtest.records.recorded import is_recorded, length_of, rerun_policy
from policies.backtest.records.recorded_score import score_for
from policies.backtest.simulators.market import MarketSimulator
from policies.backtest.sweeps.search import sweep
from policies.data.initial_state import ETH, PRICE_UNIT, generate_view
from policies.lib.view_index import is_lending
from policies.liquidation import Liquidation
from policies.records.auction import AuctionRecord
from policies.records.folder import RecordFolder
from policies.records.format import (
    ORDERS,
    Awarded,
    Decided,
    ReceiptEntry,
    RecordedBid,
    RecordError,
    RecordReader,
    RecordWriter,
    StartingBook,
    Viewed,
    state_hash,
    view_hash,
)
from policies.records.replay import history_of, replay
from policies.routing import Routing
from policies.sandbox.process import PolicySpec
from policies.testing import make_order, make_view
from tests.support.policies.plugins import bids
from tests.support.policies.views import market_view, plugin

ME, RIVAL = b"\x01" * 20, b"\x02" * 20
SPEC = PolicySpec("liquidation", "policies.liquidation:Liquidation")


def ours(view: MarketView) -> list[Act]:
    decisions, _ = Liquidation().decide(view, b"")
    return [decision for decision in decisions if isinstance(decision, Act)]


def written(path: Path, *entries: Viewed | RecordedBid | Awarded) -> Path:
    with RecordWriter(path, {"keeper": ME.hex()}) as record:
        for entry in entries:
            record.append(entry)
    return path


@pytest.mark.slow
@pytest.mark.parametrize(
    ("margin", "executed", "lost"), [(-1, 1, 0), (0, 1, 0), (1, 0, 1)], ids=["under", "tie", "over"]
)
async def test_the_best_recorded_bid_is_the_rival(
    tmp_path: Path, margin: int, executed: int, lost: int
) -> None:
    view = market_view(1, accounts=1)
    (act,) = ours(view)
    rival = act.price + margin
    path = written(
        tmp_path / "a.fkrec",
        Viewed(view),
        RecordedBid(1, act.task, act.price * 3, ME),
        RecordedBid(1, act.task, rival // 2, RIVAL),
        RecordedBid(1, act.task, rival, RIVAL),
        Awarded(2, act.task, (RIVAL,), 1),
    )
    score = await rerun_policy(SPEC, path, length_of(path, "")[0])
    assert (score.executed, score.lost) == (executed, lost)
    assert score.paid == (rival if executed else 0)
    assert score.net == (act.profit - rival if executed else 0)
    assert score.regret > 0


@pytest.mark.parametrize(("winner", "paid"), [(ME, 77), (RIVAL, 0)], ids=["own", "rival's"])
@pytest.mark.slow
async def test_an_older_award_without_bids_is_won_only_if_the_keeper_won_it(
    tmp_path: Path, winner: bytes, paid: int
) -> None:
    view = market_view(1, accounts=1)
    (act,) = ours(view)
    path = written(tmp_path / "a.fkrec", Viewed(view), Awarded(2, act.task, (winner,), 77))
    score = await rerun_policy(SPEC, path, 1)
    assert (score.paid, score.lost) == (paid, winner == RIVAL)
    assert ("without the winner's bid" in score.caveats[0]) == (winner == RIVAL)
    result = await shadow(SPEC, RecordReader(path), ME)
    assert (result.would_win, result.undecided) == (winner == ME, winner == RIVAL)


@pytest.mark.slow
async def test_a_shadow_does_not_report_a_tie_in_an_older_record_as_won(tmp_path: Path) -> None:
    view = market_view(1, accounts=1)
    (act,) = ours(view)
    tie = RecordedBid(1, act.task, act.price, RIVAL), Awarded(2, act.task, (RIVAL, ME), act.price)
    result = await shadow(SPEC, (Viewed(view), *tie), ME)
    assert (result.would_win, result.undecided, result.profit) == (0, 1, 0)
    assert "the order of ties" in result.lacks[0]


@pytest.mark.slow
async def test_a_reserve_is_paid_at_least_and_never_undercut(tmp_path: Path) -> None:
    view = market_view(1, accounts=1)
    (act,) = ours(view)
    task = msgspec.structs.replace(view.tasks[0], reserve=act.price + 1)
    dear = msgspec.structs.replace(view, tasks=(task,))
    path = written(tmp_path / "a.fkrec", Viewed(dear), Awarded(2, act.task, (RIVAL,), 1))
    score = await rerun_policy(PolicySpec("Honest", plugin("Honest")), path, 1)
    assert (score.executed, score.lost) == (0, 1)


@pytest.mark.slow
async def test_on_a_venue_the_first_act_counts_and_costs_no_price(tmp_path: Path) -> None:
    view = market_view(1, accounts=2)
    path = written(
        tmp_path / "a.fkrec", Viewed(view, "aave"), Viewed(market_view(9)), Viewed(view, "aave")
    )
    assert is_recorded(path)
    assert length_of(path, "aave")[0] == 2
    score = await rerun_policy(SPEC, path, 2, "aave")
    assert (score.ticks, score.tasks, score.executed, score.paid) == (2, 2, 2, 0)
    assert score.net == sum(act.profit for act in ours(view))
    with pytest.raises(RecordError, match="'aave'"):
        length_of(path, "perp")


@pytest.mark.parametrize(("desk", "refused"), [("", 0), ("aave", 1)], ids=["network", "venue"])
def test_only_an_external_venue_needs_the_steps_of_an_act(desk: str, refused: int) -> None:
    view, ledger = market_view(1, accounts=1), score_for("it", ME, desk)
    (act,) = ours(view)
    ledger.on_view(view, (msgspec.structs.replace(act, steps=()),))
    assert (ledger.score.refused, len(ledger.bid_on)) == (refused, 1 - refused)


@pytest.mark.slow
async def test_a_shadow_looks_at_the_networks_tasks_and_not_at_other_venues(tmp_path: Path) -> None:
    view, other = market_view(1, accounts=1), market_view(1, accounts=2)
    (act,) = ours(view)
    path = written(
        tmp_path / "a.fkrec",
        Viewed(other, "aave"),
        Viewed(view),
        Viewed(other, "aave"),
        Awarded(2, act.task, (ME,), act.price - 1),
        Awarded(2, b"o" * 32, (RIVAL,), 5, ORDERS),
    )
    comparison = await shadow(SPEC, RecordReader(path), ME)
    assert (comparison.views, comparison.bids, comparison.awarded, comparison.would_win) == (
        1,
        1,
        1,
        1,
    )
    story = history_of(path, act.task)
    assert story.awards[0].price == act.price - 1


def test_a_task_history_names_the_view_of_its_own_venue(tmp_path: Path) -> None:
    view, other = market_view(1, accounts=1), market_view(1, accounts=2)
    (act,) = ours(view)
    path = tmp_path / "a.fkrec"
    with RecordWriter(path, {}) as record:
        record.append(Viewed(view))
        record.append(Viewed(other, "aave"))
        record.append(Decided(1, "x", "x", (act,), b""))
    assert history_of(path, act.task).views == ((1, view_hash(view)),)


def test_a_converted_record_is_not_treated_as_a_nodes_record(tmp_path: Path) -> None:
    with RecordWriter(tmp_path / "a.fkrec") as record:
        record.append(StartingBook(market_view(1)))
    assert not is_recorded(tmp_path / "a.fkrec")


@pytest.mark.slow
async def test_state_goes_on_across_files_and_restarts(tmp_path: Path) -> None:
    """A record that begins in the middle of a policy's life replays, because it says its state."""
    folder = RecordFolder(tmp_path, {"keeper": ME.hex()}, max_bytes=5_000)
    state = b""
    for number in range(1, 7):
        view = market_view(number, accounts=2)
        before, state = state, number.to_bytes(8, "big")
        folder.append(Viewed(view, "", before))
        folder.append(
            Decided(number, "Carried", "Carried", tuple(bids(view, number)), state_hash(state))
        )
    folder.close()
    files = folder.files()
    assert len(files) > 1
    spec = PolicySpec("Carried", plugin("Carried"))
    for file in files:
        views = [entry for entry in RecordReader(file) if isinstance(entry, Viewed)]
        assert [entry.state is None for entry in views] == [False] + [True] * (len(views) - 1)
        replayed = await replay(spec, file)
        assert replayed.views == len(views)
        assert replayed.different == ()


def test_a_damaged_record_is_set_aside_and_kept(tmp_path: Path) -> None:
    folder = RecordFolder(tmp_path, {})
    for number in range(3):
        folder.append(RecordedBid(number, b"t" * 32, 1))
    folder.close()
    (file,) = folder.files()
    bent = bytearray(file.read_bytes())
    bent[len(bent) // 2] ^= 1
    file.write_bytes(bytes(bent))
    again = RecordFolder(tmp_path, {})
    again.append(RecordedBid(9, b"t" * 32, 1))
    again.close()
    assert "byte" in again.damaged
    assert file.read_bytes() == bytes(bent)
    assert [
        entry.view for entry in RecordReader(again.files()[-1]) if isinstance(entry, RecordedBid)
    ] == [9]


@pytest.mark.slow
async def test_a_shadow_uses_its_own_state_and_not_the_recorded_one(tmp_path: Path) -> None:
    view = market_view(1, accounts=1)
    (task,) = view.tasks
    path = written(
        tmp_path / "a.fkrec",
        Viewed(view, "", b"\x09" * 8),
        Viewed(view, "", b"\x09" * 8),
        Awarded(2, task.task, (ME,), 1),
    )
    comparison = await shadow(PolicySpec("Carried", plugin("Carried")), RecordReader(path), ME)
    assert (comparison.would_win, comparison.profit) == (1, -1), "its second bid is 2 µUSD"


def decided(path: Path, desk: str, *views: MarketView) -> Path:
    with RecordWriter(path, {}) as record:
        for view in views:
            decisions, _ = Liquidation().decide(view, b"")
            record.append(Viewed(view, desk))
            record.append(Decided(view.view, "liquidation", "x", tuple(decisions), b"", desk=desk))
    return path


@pytest.mark.slow
def test_explain_replays_the_task_even_if_other_decisions_differ(tmp_path: Path) -> None:
    views = [market_view(number, accounts=60) for number in range(1, 4)]
    path = decided(tmp_path / "a.fkrec", "aave", *views)
    arguments = ["explain", views[-1].tasks[-1].task.hex(), str(path), "--policy"]
    assert (
        "observer decides differently at view 3: skipped"
        in CliRunner().invoke(app, [*arguments, "observer"]).stdout
    )
    assert (
        "liquidation makes the same decisions"
        in CliRunner().invoke(app, [*arguments, "liquidation"]).stdout
    )


@pytest.mark.slow
def test_a_report_may_have_any_file_name_and_its_path_is_checked_first(tmp_path: Path) -> None:
    path = decided(tmp_path / "a.fkrec", "", market_view(1, accounts=2))
    done = CliRunner().invoke(app, ["backtest", str(path), "--html", str(tmp_path / "report.htm")])
    assert done.exit_code == 0, done.exception
    assert "<svg" in (tmp_path / "report.htm").read_text()
    done = CliRunner().invoke(app, ["backtest", "nowhere", "--html", str(tmp_path)])
    assert "the report needs the name of a file" in str(done.exception)


class Rebating(FillingPolicy):
    usd = setting(0, "The rebate.")

    def bid(self, quote, view):
        return self.usd * USD


def test_a_sweep_tunes_a_rebate_on_a_nodes_record(tmp_path: Path) -> None:
    """Each order pays a fee of $50, and a rival offers $20 for one and $60 for the other."""
    with RecordWriter(tmp_path / "record-000001.fkrec", {"keeper": ME.hex()}) as record:
        for rival_usd in (20, 60):
            order = make_order("USDC", asked=1_000, given=1_050, name=str(rival_usd))
            order = msgspec.structs.replace(order, auctioned=True, max_rebate=100 * USD)
            funds = {(1, "USDC"): 5_000}
            view = make_view({"USDC": 1}, orders=[order], inventory=funds, second=rival_usd)
            record.append(Viewed(view, ORDERS))
            record.append(RecordedBid(view.view, order.order, rival_usd * USD, RIVAL))
            record.append(Awarded(view.view + 1, order.order, (RIVAL,), 0, ORDERS))
    found = sweep(tmp_path, Rebating, {"usd": [10, 30, 70]}, stretches=2, test_worlds=0)
    assert [row["usd"] for row in found.best()] == [30, 70, 10]
    assert [row["paid"] // USD for row in found.rows] == [0, 0, 20, 0, 20, 60]
    assert "early fill" in found.remarks[0]
    with pytest.raises(ValueError, match="omit --on and --seeds"):
        sweep(tmp_path, Rebating, {"usd": [10]}, seeds=2)


def test_a_record_gives_a_routing_policy_a_reason_instead_of_a_profit(tmp_path: Path) -> None:
    path = written(tmp_path / "a.fkrec", Viewed(crash_views()[0], "funds"))
    report = str(run(path, Routing))
    assert "cannot judge a routing policy" in report
    assert "net profit" not in report
    with pytest.raises(ValueError, match="cannot judge a routing policy"):
        sweep(path, Routing, {"floor": [0]})


def test_a_record_is_followed_while_files_come_and_go(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder, now = RecordFolder(tmp_path, {}, max_bytes=150, keep=2), 0

    def work(_seconds: float) -> None:
        nonlocal now
        now += 1
        for at in range(2):
            folder.append(RecordedBid(2 * now + at, b"t" * 32, 1))

    monkeypatch.setattr(records, "time", SimpleNamespace(monotonic=lambda: now, sleep=work))
    work(0)
    bids = [entry.view for entry in records.follow(tmp_path, 4) if isinstance(entry, RecordedBid)]
    folder.close()
    assert bids == list(range(2, 12))


@pytest.mark.slow
async def test_repayments_on_a_venue_are_limited_to_the_own_funds(tmp_path: Path) -> None:
    seen = MarketSimulator(generate_view(2_000 * PRICE_UNIT, 0, 100, 1)).tick(
        1, ((ETH, 1_500 * PRICE_UNIT),)
    )
    poor = msgspec.structs.replace(seen, inventory=())
    path = written(tmp_path / "a.fkrec", Viewed(seen, "rich"), Viewed(poor, "poor"))
    spec = PolicySpec("Honest", plugin("Honest"))
    rich, none = [await rerun_policy(spec, path, 1, desk) for desk in ("rich", "poor")]
    assert rich.refused == 0 < none.refused
    assert rich.executed == none.executed + none.refused == len(seen.tasks)


def test_replay_reports_that_the_recorded_policy_is_not_installed(tmp_path: Path) -> None:
    path = decided(tmp_path / "a.fkrec", "", market_view(1, accounts=1))
    with RecordWriter(path) as record:
        record.append(Decided(1, "mine", "mine", (), b"", desk="aave"))
    done = CliRunner().invoke(app, ["replay", str(path), "--venue", "aave"])
    assert "mine decided, which is not installed here" in str(done.exception)
    assert "--policy" in str(done.exception)


@pytest.mark.slow
@pytest.mark.parametrize(("price", "different", "reworded"), [(1, (), 1), (2, (1,), 0)])
async def test_a_reworded_reason_is_not_a_different_decision(tmp_path, price, different, reworded):
    view = market_view(1, accounts=2)
    then = tuple(msgspec.structs.replace(bid, why="older words") for bid in bids(view, price))
    with RecordWriter(tmp_path / "a.fkrec") as record:
        record.append(Viewed(view))
        record.append(Decided(1, "Honest", "Honest", then, b""))
    replayed = await replay(PolicySpec("Honest", plugin("Honest")), tmp_path / "a.fkrec")
    assert (replayed.different, replayed.reworded) == (different, reworded)
    assert bool(replayed.changes) == bool(different)


def test_a_lending_task_is_bounded_by_the_debt_that_may_be_repaid():
    view = crash_views()[-1]
    accounts = {account.account: account for account in view.accounts}
    loans = [task for task in view.tasks if is_lending(task)]
    assert loans
    for task in loans:
        (debt,) = (leg.size for leg in legs_of(accounts[task.account]) if leg.kind == DEBT)
        assert task.max_size == (debt + 1) // 2


@pytest.mark.slow
async def test_a_backtest_on_a_record_says_what_the_keepers_wins_really_earned(tmp_path):
    view = market_view(1, accounts=1)
    receipt = ReceiptEntry(ours(view)[0].task, "execute", 1, b"h", 1, 1, 1, 2_000_000, 9_000_000)
    score = await rerun_policy(SPEC, written(tmp_path / "a.fkrec", Viewed(view), receipt), 1)
    assert "predicted to earn 2.00 USD, and earned 9.00" in score.caveats[-1]


@pytest.mark.slow
async def test_a_record_without_views_of_orders_is_refused_with_the_remedy(tmp_path):
    auction = AuctionRecord(b"a", b"o" * 32, 3, 0, (RIVAL,), 5, desk=ORDERS)
    path = written(tmp_path / "a.fkrec", Viewed(market_view(1, accounts=1)), auction)
    with pytest.raises(RecordError, match="promote filling --to shadow"):
        length_of(path, ORDERS)
    with pytest.raises(RecordError, match="promote filling --to shadow"):
        await shadow(PolicySpec("filling", "policies.filling:Filling"), RecordReader(path), ME)
