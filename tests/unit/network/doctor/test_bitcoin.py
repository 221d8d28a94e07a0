"""`keeper doctor` names each fault of a Bitcoin daemon, with its remedy."""

from dataclasses import replace
from typing import Any

import pytest

from keeper.chain.rpc import HttpStatusError, ResponseContext, redacted_error
from keeper.cli.doctor import _print
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.network.doctor.bitcoin import check_daemons
from keeper.node.doctor.finding import Grade, failure
from tests.support.bitcoin.daemon import NETWORK
from tests.support.bitcoin.vault import COINS

SPEC = replace(COINS, ledger="bitcoin-regtest")
SYNCED = {"headers": 9, "blocks": 9}
FIRST = NETWORK.genesis_id[::-1].hex()


@pytest.mark.parametrize(
    ("first", "state", "grade", "said"),
    [
        (FIRST, {"headers": 9, "blocks": 9}, Grade.OK, "block 9"),
        (FIRST, {"headers": 900, "blocks": 9}, Grade.FAILURE, "at block 9, 891 behind"),
        ("00" * 32, {"headers": 9, "blocks": 9}, Grade.FAILURE, "another ledger"),
        (FIRST, SYNCED | {"pruned": False}, Grade.OK, "block 9"),
        (FIRST, SYNCED | {"pruned": True, "pruneheight": 0}, Grade.WARNING, "prunes blocks"),
        (FIRST, SYNCED | {"pruned": True, "pruneheight": 5}, Grade.FAILURE, "blocks below 5"),
        (FIRST, {}, Grade.FAILURE, "does not answer as a daemon"),
        (None, {}, Grade.FAILURE, "does not answer as a daemon"),
    ],
)
async def test_a_daemon_is_checked(first: str | None, state: Any, grade: Grade, said: str) -> None:
    async def ask(url: str, method: str, params: Any) -> Any:
        if first is None:
            raise RemoteFault("daemon", Reason.ENDPOINT_DOWN, "no answer")
        return first if method == "getblockhash" else state

    (found,) = await check_daemons(SPEC, ["http://user:secret@127.0.0.1:9332"], ask)
    assert found.grade is grade
    assert said in found.message
    assert "secret" not in found.message


@pytest.mark.parametrize(
    ("start", "pin", "grade", "said"),
    [
        (2_016, "0x" + "AB" * 32, Grade.OK, "block 5000"),
        (2_016, "cd" * 32, Grade.FAILURE, "but the pin is cdcd"),
        (6_048, "ab" * 32, Grade.FAILURE, "at block 5000, below start_block 6048"),
        (2_016, "", Grade.FAILURE, "pin must be the id of start block 2016"),
        (1_000, "ab" * 32, Grade.FAILURE, "not a multiple of 2016"),
    ],
)
async def test_the_start_block_and_its_pin_are_checked(start, pin, grade, said) -> None:
    async def ask(url, method, params):
        if method == "getblockhash":
            return {0: FIRST, 2_016: "ab" * 32}[params[0]]
        return {"headers": 5_000, "blocks": 5_000}

    (found,) = await check_daemons(
        replace(SPEC, start_block=start, pin=pin), ["http://127.0.0.1:1"], ask
    )
    assert found.grade is grade
    assert said in found.message


@pytest.mark.parametrize(("failures", "grade"), [(1, Grade.WARNING), (9, Grade.FAILURE)])
async def test_a_busy_daemon_is_asked_again(failures, grade, autojump_clock) -> None:
    busy = [HttpStatusError("daemon", 503)] * failures

    async def ask(url, method, params):
        if busy:
            raise busy.pop()
        return FIRST if method == "getblockhash" else SYNCED

    (found,) = await check_daemons(SPEC, ["http://127.0.0.1:1"], ask)
    assert found.grade is grade
    assert "503" in found.message
    assert "rpcworkqueue" in found.remedy


def test_a_space_separates_the_grade_from_the_checks_name(capsys) -> None:
    _print(failure("chain_9_daemon_0", "down", "start it"))
    assert capsys.readouterr().out.startswith("FAIL chain_9_daemon_0: down")


async def test_a_wrong_password_is_named() -> None:
    async def ask(url, method, params):
        context = ResponseContext(401, None, str)
        raise redacted_error("daemon", 401, "HTTP status", None, context)

    (found,) = await check_daemons(SPEC, ["http://user:secret@127.0.0.1:1"], ask)
    assert found.grade is Grade.FAILURE
    assert found.message == "http://127.0.0.1:1 refuses the user name or password"
