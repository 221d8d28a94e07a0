"""`explain`, `tasks` and the log show how a bid was changed, and the true cause of a loss."""

import json
from contextlib import closing

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs
from typer.testing import CliRunner

from keeper.cli.policy.app import app
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.node.policy_runtime.results import PolicyResults
from policies.api import USD, Act, MarketView, Wide
from policies.records.format import RecordWriter, Viewed, decisions_bytes
from policies.records.tasks import tasks_of
from tests.support.policies.live_bid import ME, RIVAL, live_auction
from tests.unit.cli.common.terminal_lines import lines
from tests.unit.snapshot.competition.auction_steps import liquidatable_env, small_task


def auction(asked, rival, bond=1_000, ether=1_820, fixed=False):
    """The task's bonus is $9.64 at the bids, and $118.68 at a price of 1,820."""

    def act_on(task):
        return Act(task, asked * USD, Wide(1), 1, "", fixed=fixed)

    return live_auction(small_task(), act_on, rival * USD, bond * USD, ether)


def told(entries, tmp_path):
    """Return the text of `explain`, its JSON, the log's line, and the cause in `tasks`."""
    path = tmp_path / "record.fkrec"
    with closing(Store(":memory:")) as store, capture_logs() as events:
        results = PolicyResults(store, ME, Metrics(), lambda _: True, lambda: 0)
        with RecordWriter(path, {"keeper": ME.hex()}) as record:
            for entry in (Viewed(MarketView(entries[0].view, 0, 0)), *entries):
                record.append(entry)
                results.on_entry(entry)
    line = ["explain", entries[-1].task.hex(), str(path)]
    text, facts = (CliRunner().invoke(app, line + more).stdout for more in ([], ["--json"]))
    ((logged,), (task,)) = lines(events), tasks_of(path)
    return " ".join(text.split()), json.loads(facts)["awards"][0]["own_bid"], logged, task.lost


@pytest.mark.slow
def test_a_scaled_bid_can_cost_more_than_the_policy_asked_for(tmp_path):
    entries = auction(asked=8, rival=4)
    text, facts, logged, _ = told(entries, tmp_path)
    assert entries[-1].price > 8 * USD
    assert "asked for 8.00 USD. The bid was scaled to 98.51 USD, because the bonus" in text
    assert logged.endswith(
        "at a price of $49.26. The policy asked for $8.00."
        " The bid was scaled to $98.51, because the bonus went from $9.64 to $118.68."
    )
    assert facts["asked"] == facts["sent"] < facts["scaled"] == facts["counted"]


def test_a_fixed_bid_keeps_its_amount(tmp_path):
    text, facts, logged, lost = told(auction(asked=8, rival=4, fixed=True), tmp_path)
    assert (facts["fixed"], facts["counted"], lost) == (True, 8 * USD, "outbid")
    assert "asked for a fixed 8.00 USD. The bid was not changed." in text
    assert logged.endswith("with $8.00 against $49.26. Another keeper bid more.")


@pytest.mark.slow
@pytest.mark.parametrize(("rival", "cause"), [(4, "lowered"), (8, "lowered"), (9, "outbid")])
def test_a_bid_that_outgrows_its_bond_is_outbid_only_by_a_higher_one(tmp_path, rival, cause):
    text, facts, logged, lost = told(auction(asked=8, rival=rival, bond=40), tmp_path)
    assert (facts["counted"], lost) == (40 * USD, cause)
    assert "and then lowered to at most 40.00 USD at the award" in text
    for shown in (text, logged):
        assert ("Another keeper bid more" in shown) == (cause == "outbid")


@pytest.mark.slow
def test_a_bid_that_the_node_lowers_names_the_free_bond(tmp_path):
    def act_on(task):
        return Act(task, 110 * USD, Wide(1), 1, "")

    entries = live_auction(liquidatable_env(), act_on, 100 * USD, 40 * USD, 1_820)
    text, facts, logged, lost = told(entries, tmp_path)
    assert (facts["asked"], facts["sent"], lost) == (110 * USD, 40 * USD, "lowered")
    assert "lowered to 40.00 USD, which the free bond covered." in text
    assert "No rival bid more" in logged


def test_an_equal_bid_is_not_called_higher(tmp_path):
    decided, sent, won = auction(asked=8, rival=8)
    text, _, logged, _ = told((decided, sent, replace(won, ranks=(RIVAL, ME))), tmp_path)
    assert "An equal bid ranked first" in text
    assert "An equal bid ranked first" in logged


def test_an_act_that_is_not_fixed_has_the_bytes_of_earlier_releases():
    assert b"fixed" not in decisions_bytes((Act(b"task", 1, Wide(1), 1, ""),))
