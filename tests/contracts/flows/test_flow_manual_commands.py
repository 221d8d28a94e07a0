"""Permissionless manual commands: bring, pay, escape, collect, and open a signed order."""

import json
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from typer.testing import CliRunner

from keeper.cli.audit.snapshot import bring
from keeper.cli.common.onchain import pending_transactions_of
from keeper.cli.main import app
from keeper.cli.trade.intent import gasless
from keeper.common.errors import ConfigError, LocalError
from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from keeper.common.units import ChainId, Wei
from keeper.contracts import encode_call
from keeper.contracts.records.intents import orders
from keeper.settings import config
from keeper.trader.connection.session import Connection
from keeper.transactions.fees import FeeOffer
from keeper.transactions.signing.signer import Signer, UnsignedTransaction
from p2p.consensus.wal import StoreLog
from p2p.types import Certificate, Kind, Proposal
from p2p.wire import digest_of
from tests.contracts.flows.followed_home import Home, deployed, hexed, home, prepare, stages
from tests.support.contracts import EPOCH, ContractEnv, Reverted, compact, vote_digest
from tests.support.flows.net import ESCAPE, FIRST, LAG, START_BALANCE

__all__ = ["deployed", "home"]


def refused(home: Home, *arguments: str) -> str:
    result = CliRunner().invoke(app, [*arguments, "--home", str(home.folder)])
    assert isinstance(result.exception, ConfigError), arguments
    return str(result.exception)


def seal_all(home: Home) -> None:
    """Add the seal of every outstanding decision's view to the archive."""
    for decision in home.net.outstanding():
        seal, _ = home.net.sealed[decision.leaf]
        home.archive.add_seal(seal[1], seal[3:], 0)


@pytest.mark.slow
def test_anyone_can_submit_a_certified_decision(home: Home) -> None:
    home.draft()
    prepare(home)
    home.net.mine(LAG)
    home.view()
    key = str(home.folder / "alice.key")
    listed = home.run("audit", "snapshot", "relay")
    assert [(row["kind"], row["sealed"]) for row in listed] == [("FlowOutcome", False)] * 2
    assert "no seal or votes" in refused(
        home, "audit", "snapshot", "relay", listed[0]["leaf"], "--key", key
    )
    seal_all(home)
    assert {row["sealed"] for row in home.run("audit", "snapshot", "relay")} == {True}
    assert "0 pending decisions" in refused(
        home, "audit", "snapshot", "relay", "ffff", "--key", key
    )
    assert "2 pending decisions" in refused(home, "audit", "snapshot", "relay", "--key", key)
    for row in listed:
        home.run("audit", "snapshot", "relay", row["leaf"][:14], "--key", key)
        del home.sent[1:]
        home.play("alice")
    assert home.run("trade", "flow", "status")[0]["outcome"] == "commit"
    outcomes = [w.call("Escrow", "outcome", home.flow.id).value for w in home.net.envs]
    assert outcomes == [1, 1]
    home.view()
    assert home.run("audit", "snapshot", "relay") == []


@pytest.mark.parametrize("signers", [3, 2], ids=["a quorum", "too few"])
@pytest.mark.slow
def test_votes_relay_a_decision_that_has_no_seal(
    home: Home, signers: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    home.draft()
    prepare(home)
    home.net.mine(LAG)
    home.view()
    log, decision = StoreLog(Store(home.store_file)), home.net.outstanding()[0]
    arguments = (
        "audit",
        "snapshot",
        "relay",
        decision.leaf.hex(),
        "--key",
        str(home.folder / "alice.key"),
    )
    assert "no seal or votes" in refused(home, *arguments, "--votes")

    _, view, root, *_ = home.net.sealed[decision.leaf][0]
    block = Proposal(EPOCH, view, view - 1, keccak(b"parent"), 7, b"", root, (), (), 0, bytes(64))
    digest = vote_digest(EPOCH, keccak(b"config"), 3, view, digest_of(block))
    votes = tuple(
        b"".join(compact(ContractEnv.key(f"operator {i}"), digest)) for i in range(signers)
    )
    log.write(
        [block, Certificate(EPOCH, Kind.FINALIZE, view, digest_of(block), 2**signers - 1, votes)]
    )
    assert "no seal or votes" in refused(home, *arguments)
    read_secret = Mock(wraps=bring.read_secret)
    monkeypatch.setattr(bring, "read_secret", read_secret)
    home.run(*arguments, "--votes")
    assert read_secret.call_count == 2, "once in each of the two runs: a password is piped once"
    if signers < 3:
        with pytest.raises(Reverted):
            home.play("alice", 2)
    else:
        home.play("alice", 2)
    outcome = home.net.envs[decision.chain - FIRST].call("Escrow", "outcome", home.flow.id).value
    assert outcome == (signers == 3)


def test_an_unpayable_leg_does_not_block_the_others(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    home.draft()
    prepare(home)
    home.net.mine()
    home.view()
    for decision in home.net.outstanding():
        home.net.bring(decision)
    home.view()
    sent: list[int] = []

    def send(_: object, chain: int, *__: object) -> list[str]:
        if chain == FIRST:
            raise LocalError("a transaction reverted: escrow: token refused")
        sent.append(chain)
        return ["0x01"]

    monkeypatch.setattr(Connection, "transact", send)
    arguments = [
        "trade",
        "flow",
        "pay",
        hexed(home.flow.id),
        "--key",
        str(home.folder / "alice.key"),
    ]
    result = CliRunner().invoke(app, [*arguments, "--home", str(home.folder), "--json"])
    assert result.exit_code == 1
    (row,) = json.loads(result.stdout)["refused"]
    assert (row["chain"], sent) == (FIRST, [FIRST + 1])
    assert "token refused" in row["error"]


@pytest.mark.slow
def test_a_payer_escapes_when_no_outcome_comes(home: Home) -> None:
    flow, key = home.draft(), str(home.folder / "alice.key")
    home.run("trade", "flow", "escape", flow, "--key", key)
    assert home.sent == []  # nothing of it is locked
    prepare(home)
    home.run("trade", "flow", "escape", flow, "--key", key)
    del home.sent[1:]
    with pytest.raises(Reverted, match="delay not over"):
        home.play("alice")
    home.net.envs[0].mine(ESCAPE)
    home.play("alice")
    assert stages(home) == [3, 2]
    assert home.net.held(0, "alice") == START_BALANCE


def order(home: Home, **changes: Any) -> Path:
    """Write an order of alice's, and return its file."""
    path = home.folder / "order.json"
    row = {
        "origin": FIRST,
        "destination": FIRST + 1,
        "input_token": "USDC",
        "input_amount": 100,
        "output_token": "USDC",
        "output_amount": 90,
        "recipient": hexed(home.net.envs[1].actor("carol")),
        "fill_within_s": 60,
    }
    path.write_text(json.dumps(row | changes))
    return path


@pytest.mark.slow
def test_anyone_can_open_a_signed_order(home: Home) -> None:
    signed, env = home.folder / "signed.json", home.net.envs[0]
    alice, bob = (str(home.folder / f"{who}.key") for who in ("alice", "bob"))
    signed_json = home.run(
        "trade", "intent", "sign", str(order(home)), "--key", alice, "--out", str(signed)
    )
    assert home.sent == []
    signed_json = json.loads(signed.read_text())
    shown = home.run("trade", "intent", "open-for", str(signed), "--key", bob)
    del home.sent[1:]
    home.play("bob")
    (seen,) = orders(home.net.spec.chains[0], home.net.tables[0])
    assert hexed(seen.id) == shown["order"]
    assert (seen.user, home.net.held(0, "alice")) == (env.actor("alice"), START_BALANCE - 100)
    home.run("trade", "intent", "open-for", str(signed), "--key", bob)
    del home.sent[1:]
    with pytest.raises(Reverted, match="nonce used"):
        home.play("bob")
    for change in (
        {"nonce": signed_json["nonce"] ^ 1},
        {"fill_deadline": signed_json["fill_deadline"] + 1},
        {"user": hexed(env.actor("bob"))},
        {"signature": "0x" + "11" * 65},
        {"signature": "0x" + "00" * 64 + "1b"},
        {"order_data": "0x00"},
        {"nonce": -1},
        {"nonce": "7"},
    ):
        signed.write_text(json.dumps(signed_json | change))
        assert "signed order" in refused(
            home, "trade", "intent", "open-for", str(signed), "--key", bob
        )
    for text in ("{", "[]"):
        signed.write_text(text)
        refused(home, "trade", "intent", "open-for", str(signed), "--key", bob)
    env.call("DevToken", "approve", env.at["Intents"], 99, sender="alice")
    signed.write_text(json.dumps(signed_json))
    error = refused(home, "trade", "intent", "open-for", str(signed), "--key", bob)
    assert "allowance is 99, but the order's input is 100" in error
    elsewhere, signature = gasless.parse_signed_order(signed_json, "signed.json")
    assert gasless.signed_order_to_json(elsewhere, signature) == signed_json


@pytest.mark.slow
def test_an_order_whose_opening_is_under_way_is_not_opened_a_second_time(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Connection, "resumes", lambda *_: True)
    arguments = [
        "trade",
        "intent",
        "open",
        str(order(home)),
        "--key",
        str(home.folder / "alice.key"),
    ]
    shown = home.run(*arguments)
    _, secret, sends = home.sent[0]
    offer = FeeOffer(Wei(1), Wei(1))
    notes = pending_transactions_of(config.load(home.folder))
    for batch_call in sends:
        call = UnsignedTransaction(
            ChainId(FIRST), 0, batch_call.to or b"", batch_call.data, 0, 1, offer
        )
        notes.put(batch_call.data.hex(), Signer(secret).sign(call)[1])
    del home.sent[1:]
    home.net.envs[0].mine(5)  # a new order would get a different deadline
    assert home.run(*arguments)["order"] == shown["order"]
    assert [sent[2] for sent in home.sent] == [sends] * 3
    del home.sent[1:]
    home.play("alice")
    assert home.run(*arguments)["order"] == shown["order"], "open by now, and noted still"
    monkeypatch.setattr(Connection, "resumes", lambda *_: False)
    assert home.run(*arguments)["order"] != shown["order"], "long open: this is another wish"
    notes.drop(sends[-1].data.hex())
    assert home.run(*arguments)["order"] != shown["order"]


@pytest.mark.slow
def test_an_input_is_refunded_by_escape_and_owed_tokens_are_collected(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    key, env = str(home.folder / "alice.key"), home.net.envs[0]
    home.run("trade", "intent", "open", str(order(home)), "--key", key)
    del home.sent[1:]
    home.play("alice")
    home.view()
    (shown,) = home.run("trade", "intent", "status")
    home.run("trade", "intent", "escape", shown["order"][:10], "--key", key)
    del home.sent[1:]
    with pytest.raises(Reverted, match="delay not over"):
        home.play("alice")
    env.mine(1, 9 * 86_400)
    home.play("alice")
    assert home.net.held(0, "alice") == START_BALANCE
    refused(home, "trade", "intent", "escape", "ff" * 32, "--key", key)
    arguments = ["trade", "intent", "collect", hexed(env.actor("alice")), "--chain", str(FIRST)]
    assert home.run(*arguments, "--token", "USDC") == {"owed": 0}
    assert "nothing is owed" in refused(home, *arguments, "--token", "USDC", "--key", key)
    refused(home, *arguments, "--token", "EUR")
    refused(home, "trade", "intent", "collect", "0x11", "--chain", str(FIRST), "--token", "USDC")
    monkeypatch.setattr(Connection, "read", lambda *_: (5,))
    home.run(*arguments, "--token", "USDC", "--key", key)
    token = env.at["DevToken"]
    assert home.sent[0][2][0].data == encode_call("Intents", "collect", env.actor("alice"), token)
