"""The trader's and the policy author's tutorials, run command by command on one kept devnet."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from keeper.trader import Client
from tests.integration.trader.tutorial_reader import Reader, executed, until
from tests.support.manual import found_in

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p, pytest.mark.long]
USD = 10**6
DEVNET = "keeper devnet up --scenario idle --keep -n 2 --dir net"
PAYEE = "0x70997970C51812dc3A010C7d01b50e0d17dc79C8"


def check_trader(reader, output):
    folder = reader.folder
    client = Client(folder / "net", folder / "trader.key", state_dir=folder / "state/flowkeeper")
    intents = client.intents()
    assert sorted((intent.kind, intent.state) for intent in intents) == [
        (kind, "completed") for kind in ("deliver", "hold", "protect", "withdraw")
    ]
    assert sum(intent.steps[-1].action == "bridge" for intent in intents) == 2
    topped_up = next(intent for intent in intents if intent.kind == "protect").steps[0].result
    assert 0 < topped_up["deposited_uusd"] <= 20_000 * USD
    state = client.show()
    assert [(intent.chain, intent.size) for intent in state.positions] == [(31502, 2 * 10**8)]
    assert state.health_ppm >= 50 * USD
    total = state.balances[1].wallet + state.balances[1].deposited
    assert (102_000 - 260) * USD < total <= (102_000 - 250) * USD  # fees are a few dollars
    assert Client(folder / "net", address=PAYEE).show().balances[0].wallet == 250 * USD
    assert "withdrawal paid" in output["python first_trade.py"]


def check_policy_author(reader):
    (task, *_) = executed(reader.json("keeper policy tasks net/joiner/records"))
    history = reader.json(f"keeper policy explain {task['task'][2:]} net/joiner/records")
    me = reader.json("keeper status --home net/joiner")["address"]
    # After a late bid, the history also has an earlier auction of the same position.
    ranks = next(one["ranks"] for one in history["awards"] if one["view"] >= task["first_view"])
    assert ranks[0].lower() == me.lower()
    assert len(ranks) > 1, "the built-in policy must have bid too"
    assert any("before the price" in decision["why"] for decision in history["decisions"])
    assert history["receipts"][-1]["status"]


def test_both_tutorials_reach_their_results(tmp_path, anvil_binary):
    """The two readers work side by side. The price falls only when the trader has finished."""
    with ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        started = {}
        trader, author = (Reader(tmp_path, stack, started) for _ in range(2))
        trader.start(DEVNET)
        trading = pool.submit(lambda: check_trader(trader, trader.follow("trade-across-chains.md")))
        name = "write-a-liquidation-policy.md"
        output = "".join(author.follow(name, before_shock=trading.result).values())
        for amount in found_in(f"tutorials/{name}", r"\$(\d,\d{3})"):
            assert amount in output
        check_policy_author(author)
        assert len(started) == 2, "both tutorials start the same devnet, and one keeper joins"


def test_the_research_tutorial_reaches_a_won_auction_and_a_swap(tmp_path, anvil_binary):
    with ExitStack() as stack:
        reader = Reader(tmp_path, stack, {})
        output = "".join(reader.follow("research-a-policy.md").values())

        def differing():
            rows = reader.json("keeper status --home net/joiner")["policy_status"]
            return rows[0]["source_differs"] and rows[0]

        policy = until("the keeper's next look at the edited file", differing)
    for expected in ("earns $0.03 more", "every decision is the same", "swapped", "rolled back"):
        assert expected in output
    assert (policy["state"], policy["checked"]) == ("running", True)
    assert policy["won"] > 0
    assert policy["realised_uusd"] > 0
    assert "<figcaption>cut" in (tmp_path / "report.html").read_text()
