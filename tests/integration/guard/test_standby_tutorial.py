"""The tutorial on standby orders, run command by command, and the scenario `standby`."""

from contextlib import ExitStack

import pytest

from keeper.trader import Client
from tests.integration.devnet.scenario_runs import left_behind, up
from tests.integration.trader.tutorial_reader import Reader, until
from tests.support.anvil import anvil_binary

__all__ = ["anvil_binary"]
pytestmark = [pytest.mark.anvil, pytest.mark.libp2p]
USD = 10**6


class Borrower(Reader):
    """Waits for the keeper, and for the rescue and its claim, before it looks at them."""

    def run(self, line, check=True):
        if line == "keeper status --home net/joiner":
            until("a ready keeper", lambda: self.json(line)["health"]["ready"])
        if line == "keeper guard standby show":
            client = Client(
                self.folder / "net", self.folder / "net/borrower.key", state_dir=self.folder
            )
            until("the claim", lambda: client.standby.show()[0].balance.claimed)
            (self.order,) = client.standby.show()
            self.client = client
        return super().run(line, check)


def test_the_readers_policy_wins_the_duty_rescues_the_loan_and_is_repaid(tmp_path, anvil_binary):
    with ExitStack() as stack:
        reader = Borrower(tmp_path, stack, {})
        output = reader.follow("stand-by-for-a-loan.md")
        status, order = reader.json("keeper status --home net/joiner"), reader.order
        assert order.duties[0].keeper == status["address"].lower()
        assert status["address"] in output["keeper guard standby show"].lower()
        assert "WOULD NOT BID" in "".join(output.values())
        assert status["standby"]["fills"] == 1
        assert order.progress.filled == pytest.approx(2_470 * USD, abs=5 * USD)
        assert order.loan.health_ppm == pytest.approx(1_250_000, abs=100)
        (closed,) = reader.client.standby.show(order.id)
        assert closed.state == "closed"
        assert 0 <= closed.balance.claimed - order.progress.total < order.terms.premium
        wallet = reader.client.show().balances[0].wallet
        assert wallet == 100_000 * USD - closed.balance.claimed


@pytest.mark.long
def test_the_scenario_survives_a_killed_keeper_a_miss_and_a_stopped_committee(
    tmp_path, anvil_binary
):
    status, report = up(tmp_path / "net", "--scenario", "standby")
    assert (status, report["failed"]) == (0, [])
    names = "rescued", "unguarded_liquidated", "claims_paid", "penalties_paid", "conserved"
    assert [report[name] for name in names] == [4, 1, 2, 1, True]
    assert left_behind(tmp_path / "net") == []
