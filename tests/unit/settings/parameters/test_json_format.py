"""The JSON form of parameters, their differences, and `keeper network parameters`."""

import json
from copy import deepcopy
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from typer.testing import CliRunner

from keeper.cli.network import parameters as cli
from keeper.common.errors import ConfigError
from keeper.common.units import ChainId
from keeper.contracts import encode_call
from keeper.settings.parameters import Parameters, VenueParameters
from keeper.settings.parameters.json_format import differences, parse, to_json
from keeper.transactions.calls import BatchCall
from tests.support.models.clearing import GENESIS_MS, NETWORK, A, B, ClearingEnv, address

BASE = Parameters.devnet([A, B])
runner = CliRunner()


def edited(**fields: Any) -> dict[str, Any]:
    """Return the set as JSON with some fields of the margin section changed."""
    value = deepcopy(to_json(BASE))
    value["margin"] |= fields
    return json.loads(json.dumps(value))


def test_a_set_round_trips_through_json() -> None:
    venue = VenueParameters(ChainId(A), bytes(range(20)), 1)
    for parameters in (BASE, replace(BASE, margin=replace(BASE.margin, venues=(venue,)))):
        assert parse(json.loads(json.dumps(to_json(parameters)))) == parameters
    assert to_json(BASE)["margin"]["markets"][0]["symbol"] == "ETH-USD"


EARLIER = replace(
    BASE,
    breakers=replace(BASE.breakers, slow_window_ppm=10**6),
    competition=replace(BASE.competition, rival_ppm=45_000),
)


def test_a_stored_set_with_retired_fields_keeps_its_digest() -> None:
    stored = to_json(EARLIER)
    stored["breakers"]["slow_window_ppm"] = 10**6
    stored["competition"]["rival_ppm"] = 45_000
    assert parse(stored).digest == parse(stored, BASE).digest == EARLIER.digest != BASE.digest


def test_a_proposal_carries_the_retired_fields_along() -> None:
    assert to_json(EARLIER) == to_json(BASE)
    assert parse(to_json(EARLIER), EARLIER) == EARLIER


WRONG: list[tuple[Any, str]] = [
    ([], "missing or unknown"),
    ({}, "missing or unknown"),
    (edited(leg_cost="1"), "margin.leg_cost is not a 64-bit integer"),
    (edited(leg_cost=True), "margin.leg_cost is not a 64-bit integer"),
    (edited(leg_cost=2**70), "margin.leg_cost is not a 64-bit integer"),
    (edited(leg_cost=1.0), "margin.leg_cost is not a 64-bit integer"),
    (edited(markets={}), "margin.markets is not a list"),
    (edited(more=1), "margin: more is missing or unknown"),
    (edited(underlyings=[]), "impossible"),
    (edited(assets=[to_json(BASE.margin.assets[0]) | {"symbol": 7}]), "symbol is not a string"),
    (edited(assets=[to_json(BASE.margin.assets[0]) | {"symbol": "0xzz"}]), "assets"),
    (edited(assets=[to_json(BASE.margin.assets[0]) | {"symbol": "é"}]), "assets"),
]


@pytest.mark.parametrize(("value", "word"), WRONG)
def test_an_invalid_field_is_named_in_the_error(value: Any, word: str) -> None:
    with pytest.raises(ValueError, match=word):
        parse(value)


def test_differences_name_the_field() -> None:
    margin = BASE.margin
    new = replace(BASE, margin=replace(margin, leg_cost=7, assets=margin.assets[:-1]))
    assert list(differences(BASE, BASE)) == []
    assert list(differences(BASE, new)) == [
        ("margin.assets[2]", to_json(margin.assets[2]), None),
        ("margin.leg_cost", margin.leg_cost, 7),
    ]


# --- the command ---


@pytest.fixture
def net(monkeypatch: pytest.MonkeyPatch) -> ClearingEnv:
    """A network whose latest final state the command reads."""
    env = ClearingEnv(parameters=BASE)
    env.view()
    env.sealed = []

    def state(home: Path) -> Any:
        tables = {chain: model.table for chain, model in env.chains.items()}
        spec = replace(NETWORK, parameters=BASE.encode())
        view = SimpleNamespace(header=env.snapshot.header)
        return cli.CertifiedState(spec, view, env.snapshot.state, tables, ())  # type: ignore[arg-type]  # only the header of a view is asked

    monkeypatch.setattr(cli, "home_state", AsyncMock(side_effect=state))
    return env


def run_command(*arguments: str) -> Any:
    done = runner.invoke(cli.app, [*arguments, "--json"])
    if done.exception is not None and not isinstance(done.exception, SystemExit):
        raise done.exception
    return json.loads(done.stdout)


def logged(net: ClearingEnv, raw: bytes) -> None:
    at = GENESIS_MS // 1000 + net.number // 2
    signature = "ParametersProposed(uint64,bytes)"
    net.chains[A].log("Breaker", signature, [], ["uint64", "bytes"], at, raw)
    net.view()


def test_show_lists_the_current_and_the_proposed_set(net: ClearingEnv) -> None:
    shown = run_command("show")
    assert (parse(shown["set"]), shown["proposed"], shown["refused"]) == (BASE, None, None)
    step = replace(BASE, margin=replace(BASE.margin, leg_cost=BASE.margin.leg_cost + 1))
    logged(net, step.encode())
    open_ = run_command("show")["proposed"]
    assert open_["changes"] == [["margin.leg_cost", 100_000, 100_001]]
    assert open_["refused"] is None
    assert 0 < open_["wait_s"] <= BASE.breakers.step_delay_s
    assert "validated in" in runner.invoke(cli.app, ["show"]).output
    assert (open_["approvals"], open_["approved"]) == (0, False)
    net.approvals = {bytes.fromhex(open_["hash"][2:])}
    net.view()
    assert "4, a quorum" in runner.invoke(cli.app, ["show"]).output
    net.view(skip=2 * BASE.breakers.step_delay_s)
    shown = run_command("show")
    assert (parse(shown["set"]), shown["proposed"]) == (step, None)
    logged(net, BASE.encode()[:-1])
    open_ = run_command("show")["proposed"]
    assert "do not decode" in open_["refused"]
    net.approvals = {bytes.fromhex(open_["hash"][2:])}
    net.view(skip=2 * BASE.breakers.step_delay_s)
    assert "do not decode" in run_command("show")["refused"]


def test_propose_sends_only_changes_that_keepers_would_accept(
    net: ClearingEnv, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent: list[tuple[int, list[BatchCall]]] = []

    async def send(settings: Any, chain: int, secret: bytes, sends: list[BatchCall]) -> list[str]:
        sent.append((chain, sends))
        return ["0x01"]

    monkeypatch.setattr(cli, "send", send)
    monkeypatch.setattr(cli.config, "load", lambda home: None)
    key, file = tmp_path / "key", tmp_path / "set"
    key.write_text("11" * 32)
    file.write_text(json.dumps(edited(leg_cost=110_000)))
    assert run_command("propose", str(file), "--key", str(key), "--dry")["sent"] == []
    assert sent == []
    done = run_command("propose", str(file), "--key", str(key))
    assert done["changes"] == [["margin.leg_cost", 100_000, 110_000]]
    ((chain, (call,)),) = sent
    raw = parse(edited(leg_cost=110_000)).encode()
    assert (chain, call.to) == (A, address(A, "Breaker"))
    assert call.data == encode_call("Breaker", "propose_parameters", raw)
    for value, message in ((edited(leg_cost=110_001), "larger"), ({"a": 1}, "missing or unknown")):
        file.write_text(json.dumps(value))
        with pytest.raises(ConfigError, match=message):
            run_command("propose", str(file), "--key", str(key))
    assert len(sent) == 1
