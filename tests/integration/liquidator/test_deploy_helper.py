"""`keeper venue deploy-helper` creates `Close` once."""

import json

import pytest
import trio
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.common.crypto.encrypted_file import TEST_KDF_COST
from keeper.settings import home
from tests.support.protocols.lending import ETHER, lending

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


async def test_the_helper_is_created_once(anvil_binary, tmp_path):
    async with lending(anvil_binary) as env:
        anvil = env.harness.anvil
        keys = home.create(
            tmp_path,
            None,
            {anvil.chain: (anvil.url,)},
            "word",
            mode="shadow",
            p2p_port=None,
            http_port=9640,
            work=TEST_KDF_COST,
        )
        await anvil.rpc.call("anvil_setBalance", ["0x" + keys.address.hex(), hex(ETHER)])

        def deploy():
            line = f"venue deploy-helper --chain {anvil.chain} --home {tmp_path} --json"
            return json.loads(CliRunner().invoke(app, line, env={"KEEPER_PASSWORD": "word"}).stdout)

        first, second = [await trio.to_thread.run_sync(deploy) for _ in range(2)]
        assert (len(first["transactions"]), second["transactions"]) == (1, [])
        assert await anvil.rpc.call("eth_getCode", [first["helper"], "latest"]) != "0x"
