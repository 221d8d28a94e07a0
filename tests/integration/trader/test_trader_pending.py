"""Orders, closes and previews beside pending orders and a flow's locked legs, at real venues."""

import json
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.contracts.records.escrow import PREPARED_TOPIC
from keeper.settings.waits import FEED_QUOTE_S
from keeper.snapshot.queries.objects import LockedLeg
from keeper.trader import Client, RefusedError, StillPendingError
from keeper.trader.account.newest import read_venue
from keeper.trader.account.unsent import announced
from keeper.trader.connection import session
from keeper.trader.venue.opening_turn import opening_turn
from tests.integration.trader.keeper_answers import answers, sealed
from tests.integration.trader.venue_steps import finalize, order, plan
from tests.support.chains.trader_chains import HUB, KEY, OTHER_VENUE, VENUE
from tests.support.chains.trader_venues import client, folder, keeper, served

__all__ = ["answers", "client", "folder", "keeper"]
pytestmark = pytest.mark.anvil
E8 = 10**8


@pytest.fixture
def net(folder, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    with served(folder, Client(folder, KEY, timeout=60), 5_000) as both:
        yield both


def held(client):
    return sum(position.size for position in client.show().positions) / E8


def test_an_order_behind_a_pending_one_gets_credit_for_both(client, keeper):
    order(client, 2, wait=False)
    (pending,) = client.show().pending
    assert (pending.size, pending.closes, pending.placed_by) == (2 * E8, False, "owner")
    preview = client.preview("ETH-USD", 1, chain=VENUE)
    assert "a pending order to open a long of 2 ETH-USD" in str(preview)
    order(client, 1, wait=False)
    keeper.work()
    assert [entry.kind for entry in client.history().entries] == ["open", "open"]
    assert client.show().health_ppm == pytest.approx(preview.health_ppm, rel=0.001)


def test_an_order_waits_for_the_pending_one_whatever_the_credit(client):
    client.credit(2_000, chain=VENUE)
    for size in (2, 1):
        order(client, size, wait=False)
    assert (held(client), [trade.size for trade in client.show().pending]) == (2, [E8])
    assert client.preview("ETH-USD", 1, chain=VENUE, close=True).wait_s == 2 * FEED_QUOTE_S


@pytest.mark.parametrize("is_intent", [False, True])
@pytest.mark.parametrize("first", [1, 2])
def test_a_close_behind_another_takes_what_that_leaves(client, is_intent, first):
    order(client, 2)
    intent, _ = plan(client, "close", "100%")
    order(client, first, close=True, wait=False)
    if is_intent:
        assert client.execute(intent).state == "completed"
    elif first == 1:
        assert order(client, 2, close=True).size == -E8
    else:
        with pytest.raises(RefusedError, match="the earlier orders left nothing to close"):
            order(client, 2, close=True)
    assert held(client) == 0


@pytest.mark.parametrize("close", [False, True])
def test_an_order_is_sent_again_if_another_one_comes_first(client, folder, monkeypatch, close):
    client.credit(2_000, chain=VENUE)
    order(client, 2)
    send = session.Connection.send

    def overtaken(connection, chain, calls, description):
        monkeypatch.setattr(session.Connection, "send", send)
        order(Client(folder, KEY), "0.5", close=True, wait=False)
        return send(connection, chain, calls, description)

    monkeypatch.setattr(session.Connection, "send", overtaken)
    order(client, 1, close=close)
    assert held(client) == (0.5 if close else 2.5)


def test_the_largest_order_leaves_room_for_a_pending_one(client):
    alone = plan(client, "long", "max")[1].size
    order(client, 2, wait=False)
    intent, preview = plan(client, "long", "max")
    assert preview.size == pytest.approx(alone - 2 * E8, rel=0.01)
    assert client.execute(intent).state == "completed"


def test_one_command_at_a_time_sends_an_opening_but_a_close_does_not_wait(client, folder):
    order(client, 1)
    with opening_turn(client.connection, VENUE):
        with pytest.raises(StillPendingError, match="another command to send its order"):
            order(Client(folder, KEY, timeout=1), 1)
        order(client, 1, close=True)
    assert held(client) == 0


@pytest.mark.parametrize(("filled", "quote"), [(1, 0), (0, 0), (1, 4_000)])
def test_a_full_close_includes_a_pending_addition_which_may_be_cancelled(
    client, keeper, filled, quote
):
    if filled:
        order(client, filled)
    order(client, 2, wait=False)
    keeper.quotes[VENUE] = quote
    intent, preview = plan(client, "close", "100%")
    assert preview.size == -(filled + 2) * E8
    assert "pending order" in str(intent.notes)
    intent = client.execute(intent)
    assert (intent.state, held(client)) == ("completed", 0)
    assert intent.detail.endswith(f"the account holds no position in ETH-USD on chain {VENUE}")


@contextmanager
def waiting_for_credit(monkeypatch, command):
    """Run a command in a thread. Keepers work only while the test's own thread waits."""
    is_waiting, own = threading.Event(), threading.current_thread()
    work = session.time.sleep

    def sleep(seconds):
        if threading.current_thread() is own:
            work(seconds)
        time.sleep(0.05)

    def progress(line):
        if "keepers to grant the credit" in line:
            is_waiting.set()

    with monkeypatch.context() as patch, ThreadPoolExecutor() as threads:
        patch.setattr(session, "time", SimpleNamespace(monotonic=time.monotonic, sleep=sleep))
        running = threads.submit(command, progress)
        try:
            assert is_waiting.wait(60)
            yield
        finally:
            while not running.done():
                sleep(0)
        running.result()


@pytest.mark.parametrize("is_intent", [False, True])
def test_a_full_close_follows_an_opening_that_waits_for_credit(
    client, folder, monkeypatch, tmp_path, is_intent
):
    order(client, 1)

    def add(progress):
        other = Client(folder, KEY, timeout=60, progress=progress)
        other.execute(plan(other, "long", "4")[0]) if is_intent else order(other, 4)

    with waiting_for_credit(monkeypatch, add):
        elsewhere = Client(folder, KEY, state_dir=tmp_path / "elsewhere")
        cautions = plan(elsewhere, "close", "100%")[0].cautions
        intent, preview = plan(client, "close", "100%")
        assert preview.size == -5 * E8
        assert "a running command to open a long of 4" in str(intent.notes)
        assert "a request for credit is open" in str(cautions)
        assert client.execute(intent).state == "completed"
    assert (held(client), client.show().pending) == (0, ())


def test_a_full_close_fails_if_an_opening_has_begun_since_its_preview(
    client, keeper, folder, monkeypatch
):
    order(client, 1)
    intent, _ = plan(client, "close", "100%")

    def add(progress):
        order(Client(folder, KEY, timeout=60, progress=progress), 4)

    with waiting_for_credit(monkeypatch, add), monkeypatch.context() as patch:
        new = keeper._new
        patch.setattr(keeper, "_new", lambda *at: [] if "CreditRequested" in at else new(*at))
        intent = client.execute(intent)
    assert (intent.state, "about to open it again" in intent.detail) == ("failed", True)


@pytest.mark.parametrize("is_intent", [False, True])
@pytest.mark.parametrize("is_filled", [False, True])
def test_an_opening_counts_once_between_its_block_and_its_receipt(
    client, keeper, monkeypatch, is_intent, is_filled
):
    client.credit(2_000, chain=VENUE)
    order(client, 1)
    send, seen = session.Connection.send, []

    def send_slowly(connection, chain, calls, description):
        is_opening = description.startswith("open")
        if is_opening:
            seen.append(plan(client, "close", "50%")[1].size)
        receipt = send(connection, chain, calls, description)
        if is_opening:
            if is_filled:
                keeper.work()
            seen.append(plan(client, "close", "50%")[1].size)
            assert len(client.show().pending) == (0 if is_filled else 1)
        return receipt

    monkeypatch.setattr(session.Connection, "send", send_slowly)
    client.execute(plan(client, "long", "1")[0]) if is_intent else order(client, 1)
    assert seen == [-E8, -E8]


def test_a_close_keeps_the_credit_for_an_unsent_opening(client):
    order(client, 1)
    with announced(client.connection, VENUE, "ETH-USD", -E8):
        order(client, 1, close=True)
    link = client.connection
    ((limit, _, _, _),) = read_venue(link, link.chain(VENUE), "credit", link.account)
    assert limit


@pytest.mark.parametrize(
    ("side", "is_sent"), [("close", True), ("close", False), ("reverse", True)]
)
def test_a_close_during_the_first_half_of_a_reversal_is_refused(client, side, is_sent):
    order(client, 1)
    if is_sent:
        order(client, 1, close=True, wait=False)
    reversal = announced(client.connection, VENUE, "ETH-USD", -E8)
    with reversal, pytest.raises(RefusedError, match="opens the other side"):
        plan(client, side, "100%")


def test_five_orders_in_a_row_need_three_credits_and_a_fifth_credit_names_its_wait(
    client, keeper, monkeypatch
):
    link = client.connection
    finalize(client, HUB, VENUE, OTHER_VENUE)
    final = {chain.id: link.final_head(chain.id) for chain in link.chains}
    monkeypatch.setattr(session.Connection, "final_head", lambda _, chain: final[chain])
    for _ in range(5):
        order(client, "0.5")
    assert len(keeper.credits) == 3
    usual = client.preview("ETH-USD", 4, chain=VENUE)
    client.credit(700, chain=VENUE)
    slow = client.preview("ETH-USD", 4, chain=VENUE)
    assert (usual.warning, "4 earlier ones are not final" in slow.warning) == ("", True)
    assert slow.wait_s > usual.wait_s


def test_show_gives_the_health_after_an_open_withdrawal(client, keeper):
    order(client, 1)
    assert client.show().health_after_requests_ppm is None
    client.withdraw(3_000, chain=HUB, wait=False)
    promised = client.show().health_after_requests_ppm
    keeper.work()
    assert promised == pytest.approx(client.show().health_ppm, rel=0.01)


def test_a_full_close_behind_a_close_that_is_cancelled_leaves_nothing(client, keeper):
    order(client, 2)
    order(client, 1, close=True, wait=False, worst=2_950)
    keeper.quotes[VENUE] = 2_900
    client.execute(plan(client, "close", "100%")[0])
    assert held(client) == 0


def test_a_reversal_includes_a_pending_addition_and_follows_a_falling_price(client, keeper):
    order(client, 1)
    order(client, 1, wait=False)
    intent, _ = plan(client, "reverse", "100%")
    for venue in (VENUE, OTHER_VENUE):
        keeper.publish(venue, 2_910)
    assert "holds a short of 2 ETH-USD" in client.execute(intent).detail


def test_a_reversal_whose_opening_is_cancelled_says_that_nothing_is_held(
    client, keeper, monkeypatch
):
    order(client, 1)
    intent, work = plan(client, "reverse", "100%")[0], keeper.work

    def fall():
        if any(trade.size < 0 and not trade.is_unsent for trade in client.show().pending):
            keeper.prices[VENUE] = 2_900
        work()

    monkeypatch.setattr(keeper, "work", fall)
    intent = client.execute(intent)
    assert intent.state == "failed"
    assert "1 of 2 steps were done, and the account holds no position" in intent.detail


def test_an_order_is_not_sent_unless_its_limit_allows_the_bound_after_its_wait(
    client, keeper, monkeypatch
):
    work = keeper.work
    monkeypatch.setattr(keeper, "work", lambda: (keeper.publish(VENUE, 3_004), work()))
    with pytest.raises(RefusedError, match=r"limit too tight.*accept \$3,015.00, which is 0.50 %"):
        order(client, 1, worst=3_014)
    assert keeper.credits == []
    with pytest.raises(RefusedError, match=r"limit too tight.*accept \$3,019.02"):
        order(client, 1, worst=3_015)
    assert client.history().entries == ()


@pytest.fixture
def moving(client, folder, tmp_path):
    """Return the client once a flow has locked the move of its long to the other venue."""
    order(client, 1)
    client.credit(1_000, chain=OTHER_VENUE)
    leg = {"payer": client.address, "token": "USDC", "market": "ETH-USD", "amount": E8}
    move = [leg | {"chain": VENUE}, leg | {"chain": OTHER_VENUE, "opens": "long"}]
    (tmp_path / "legs").write_text(json.dumps(move))
    for line in (
        f"draft {tmp_path}/legs --out {tmp_path}/flow --within 5m",
        f"open {tmp_path}/flow --key {folder}/key",
    ):
        CliRunner().invoke(app, f"trade flow {line} --network {folder}", catch_exceptions=False)
    return client


def test_a_final_lock_counts_if_a_keeper_names_it_and_the_escrow_confirms_it(moving, answers):
    link = moving.connection
    escrow = link.chain(OTHER_VENUE).contract("Escrow")
    (log,) = link.watch(OTHER_VENUE, escrow, (PREPARED_TOPIC,), 0)()
    finalize(moving, HUB, VENUE, OTHER_VENUE)
    moving.api = [f"{answers['url']}/keeper"]
    larger = log.data[:64] + (2 * E8).to_bytes(32) + log.data[96:]
    for data, sizes in ((log.data, [E8]), (larger, [])):
        row = LockedLeg(OTHER_VENUE, "0x" + log.topics[1].hex(), 1, "0x" + data.hex())
        answers["keeper"] = sealed(moving, flow_legs=[row.json()])
        assert [one.size for one in moving.show().pending] == sizes


def test_a_close_beside_a_flow_says_that_the_flow_still_opens(moving, folder):
    client = moving
    legs = [(one.chain, one.closes, bool(one.flow)) for one in client.show().pending]
    assert legs == [(VENUE, True, True), (OTHER_VENUE, False, True)]
    assert Client(folder, KEY, index=1).show().pending == ()
    warning = f"A FLOW CAN STILL OPEN a long of 1 ETH-USD on chain {OTHER_VENUE}"
    assert warning in str(client.plan_position("ETH-USD", 0).cautions)
    intent, preview = plan(client, "close", "100%")
    assert warning in str(intent.cautions)
    assert preview.health_ppm is not None
    assert warning in client.execute(intent).detail
    assert warning in str(client.show().warnings)


def test_the_opening_of_a_killed_command_counts_no_longer(client, keeper, folder):
    order(client, 1)
    files = ["--network", str(folder), "--key", str(folder / "key")]
    line = f"trade account order ETH-USD 4 --chain {VENUE}".split()
    command = [sys.executable, "-m", "keeper", *line, *files]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL) as process:
        try:
            while not client.show().pending:
                assert process.poll() is None
                time.sleep(0.2)
            intent, preview = plan(client, "close", "100%")
        finally:
            process.kill()
    assert preview.size == -5 * E8
    keeper.skip_credits(VENUE)
    intent = client.execute(intent)
    assert (intent.state, held(client)) == ("completed", 0), intent.detail
    assert client.show().pending == ()
    assert not list(client.state_dir.glob("unsent-*"))
