"""`keeper trade account` and `keeper network auction` on a home with archived views."""

import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from keeper.cli.audit import challenge
from keeper.cli.main import app
from keeper.common.amounts import dollars, truncated_dollars
from keeper.common.errors import ConfigError
from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from keeper.contracts import abi_type, artifact
from keeper.flows import certified_state
from keeper.snapshot.archive import Archive
from keeper.transactions.calls import BatchCall
from p2p.consensus.journal import Journal
from p2p.consensus.wal import StoreLog
from policies.records.auction import AuctionBid, AuctionRecord
from policies.records.folder import RecordFolder
from tests.support.commands import keeper
from tests.support.models.clearing import ETH, NETWORK, UNIT, USD, A, B, ClearingEnv, trader

ALICE = trader(1)
KEEPER = b"\x33" * 20


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a home with an award in its newest view, served from a model instead of endpoints."""
    store = Store(tmp_path / "keeper.db")
    archive = Archive(store)
    env = ClearingEnv()
    env.bond(KEEPER)
    env.deposit(ALICE, A, 1_000 * USD)
    env.request_credit(ALICE, 400 * USD)
    for decision in env.view().decisions:
        env.bring(decision)
    archive.add(b"1" * 32, env.snapshot, 0)
    env.increase(ALICE, 4 * UNIT)
    env.prices[ETH] = 1_820 * 10**8
    env.view()
    task = env.competition.tasks[0]
    env.auction({KEEPER: {task.target.subject: 10 * USD}})
    archive.add(b"2" * 32, env.snapshot, 0)
    store.close()
    spec = type(NETWORK)(
        NETWORK.id,
        NETWORK.genesis_time_ms,
        NETWORK.tick_ms,
        NETWORK.hub,
        NETWORK.chains,
        env.parameters.encode(),
    )
    (tmp_path / "network.json").write_text(json.dumps(spec.to_json()))

    async def tables(*_: object) -> dict[int, object]:
        return {chain: model.table for chain, model in env.chains.items()}

    class Settings:
        endpoints = ()
        store_file = tmp_path / "keeper.db"
        network_file = tmp_path / "network.json"

    monkeypatch.setattr(certified_state, "_rebuild_tables", tables)
    monkeypatch.setattr("keeper.settings.config.load", lambda home: Settings())
    return tmp_path


def test_account_show_prints_legs_margin_and_certainty(home: Path) -> None:
    out = keeper("trade", "account", "show", "0x" + ALICE.hex(), "--home", str(home), "--json")
    value = json.loads(out)
    assert value["certified"] is True
    assert value["healthy"] is False
    assert {leg["chain"] for leg in value["legs"]} == {A, B}
    assert {leg["kind"] for leg in value["legs"]} == {"collateral", "perp"}


@pytest.mark.slow
@pytest.mark.parametrize(("age_s", "stale"), [(3, False), (90, True)])
def test_an_old_view_is_shown_with_a_warning(home, monkeypatch, age_s, stale):
    tick = certified_state.load_state(home).view.header.tick
    now = (NETWORK.genesis_time_ms + tick * NETWORK.tick_ms) / 1000 + age_s
    monkeypatch.setattr("time.time", lambda: now)
    account = ("trade", "account", "show", "0x" + ALICE.hex(), "--home", str(home))
    house = ("trade", "pool", "show", "--home", str(home))
    for value in (json.loads(keeper(*account, "--json")), json.loads(keeper(*house, "--json"))[0]):
        assert (value["age_s"], value["stale"]) == (age_s, stale)
    for command in (account, house):
        assert ("90 s old: the network has halted" in keeper(*command)) is stale
    assert ("unknown (no at that view)" in keeper(*account)) is stale


def test_account_by_owner_and_as_a_table(home: Path) -> None:
    owner = (1_001).to_bytes(20, "big").hex()
    out = keeper("trade", "account", "show", owner, "--home", str(home))
    assert "collateral" in out
    assert "$" in out
    assert not any(raw in out for raw in ("_ppm", "_uusd", "base units"))
    assert ALICE.hex()[:20] in out.replace("\n", "")


def test_account_trace_lists_decisions(home: Path) -> None:
    out = keeper("trade", "account", "trace", ALICE.hex(), "--home", str(home), "--json")
    assert [row["kind"] for row in json.loads(out)] == ["Credit", "Award"]
    assert "Credit" in keeper("trade", "account", "trace", ALICE.hex(), "--home", str(home))


def test_a_recorded_auction_is_shown_by_the_id_that_policies_use(home: Path) -> None:
    bids = (AuctionBid(KEEPER, 9 * USD, 1), AuctionBid(b"r" * 20, 7 * USD, 1))
    folder = RecordFolder(home / "records", {})
    folder.append(AuctionRecord(b"\xaa" * 32, b"\xbb" * 32, 3, 0, (KEEPER,), 7 * USD, bids))
    folder.close()
    (shown,) = json.loads(
        keeper("network", "auction", "show", "bbbbbb", "--home", str(home), "--json")
    )
    assert (shown["task"], shown["state"]) == ("0x" + "aa" * 32, "ended")
    assert [bid["price"] for bid in shown["bids"]] == [9 * USD, 7 * USD]
    assert dollars(9 * USD) in keeper("network", "auction", "show", "aaaaaa", "--home", str(home))


def test_a_keeper_without_a_seat_is_told_who_can_explain_a_view(home: Path) -> None:
    store = Store(home / "keeper.db")
    Journal(store), StoreLog(store)  # every keeper creates their tables
    store.close()
    result = CliRunner().invoke(app, ["audit", "view", "--home", str(home)])
    assert "only members of the committee" in str(result.exception)


def test_auction_list_and_show(home: Path) -> None:
    value = json.loads(keeper("network", "auction", "list", "--home", str(home), "--json"))
    (award,) = value["awards"]
    assert award["ranks"] == ["0x" + KEEPER.hex()]
    assert award["last"] > award["open_at"]
    text = keeper("network", "auction", "list", "--home", str(home))
    assert "Open tasks: none\nAwards\n" in text
    assert f" {dollars(award['price_uusd'])} " in text
    task = award["task"].removeprefix("0x")
    (shown,) = json.loads(
        keeper("network", "auction", "show", task[:10], "--home", str(home), "--json")
    )
    assert shown["state"] == "awarded"
    assert [row["kind"] for row in shown["decisions"]] == ["Award"]
    assert "price_uusd" in keeper("network", "auction", "show", ALICE.hex(), "--home", str(home))


@pytest.mark.slow
@pytest.mark.parametrize("true", [True, False])
def test_challenge_reports_whether_the_chain_contradicts_the_header(
    home: Path, monkeypatch: pytest.MonkeyPatch, true: bool
) -> None:
    archive = Archive(Store(home / "keeper.db"))
    view = archive.newest()
    assert view is not None
    env = ClearingEnv()
    env.deposit(ALICE, A, 1_000 * USD)
    env.request_withdraw(ALICE, A, 100 * USD)
    env.view(skip=view.header.view)
    (release,) = env.snapshot.decisions
    archive.add(b"3" * 32, env.snapshot, 0)
    leaf = "0x" + release.leaf.hex()
    with pytest.raises(ConfigError, match="no sealed view"):
        CliRunner().invoke(
            app, ["audit", "challenge", leaf, "--home", str(home)], catch_exceptions=False
        )
    archive.add_seal(env.snapshot.header.view, (1, 2, 3), 0)
    ref = env.snapshot.cut[A]
    sent = []

    async def block_hash(_: object, requested: object) -> bytes:
        assert requested == ref
        return ref.hash if true else b"\1" * 32

    async def send(_: object, chain: int, secret: bytes, sends: list[BatchCall]) -> list[str]:
        sent.append((chain, sends[0].to, sends[0].data[:4]))
        return ["0xabc"]

    monkeypatch.setattr(challenge, "_block_hash", block_hash)
    monkeypatch.setattr(challenge, "send", send)
    value = json.loads(keeper("audit", "challenge", leaf, "--home", str(home), "--json"))
    assert value["contradicted"] is not true
    assert sent == []
    (home / "key").write_text("11" * 32)
    out = keeper("audit", "challenge", leaf, "--home", str(home), "--key", str(home / "key"))
    assert "0xabc" in out
    ((chain, to, called),) = sent
    assert (chain, to) == (A, release.contract)
    assert called == challenge_selector()


def challenge_selector() -> bytes:
    entry = next(e for e in artifact("Vault").abi if e.get("name") == "challenge")
    types = ",".join(abi_type(parameter) for parameter in entry["inputs"])
    return keccak(f"challenge({types})".encode())[:4]


@pytest.mark.slow
def test_unknown_names_are_errors_with_a_remedy(home: Path) -> None:
    wrong = (
        ("network", "auction", "show", "ff" * 9),
        ("trade", "account", "show", "zz"),
        ("audit", "challenge", ""),
    )
    for arguments in wrong:
        result = CliRunner().invoke(app, [*arguments, "--home", str(home)])
        assert result.exit_code != 0
        assert isinstance(result.exception, ConfigError)


def test_snapshot_show_prints_words_and_cents(home: Path) -> None:
    view = str(certified_state.load_state(home).view.header.view)
    text = " ".join(keeper("audit", "snapshot", "show", view, "--home", str(home)).split())
    value = json.loads(keeper("audit", "snapshot", "show", view, "--home", str(home), "--json"))
    assert " sealed no " in text
    assert f" equity {truncated_dollars(value['equity_uusd'])} " in text
    assert f" root of prices {value['price_root']} " in text
