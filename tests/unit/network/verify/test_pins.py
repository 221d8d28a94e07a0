"""`keeper network verify` and `deploy` check a pin before they use any other chain."""

import pytest

from keeper.chain.bitcoin import daemons
from keeper.cli.common.loop import run_async
from keeper.cli.network import app as network
from keeper.common.errors import ConfigError
from keeper.network.deploy import network_plan, plan_template
from keeper.network.deploy.deployment import plan_digest
from keeper.network.verify.plan import check_pins
from tests.support.bitcoin.daemon import daemon_at

ADDRESS = "0x" + "03" * 20
RPC = 'rpc = ["http://user:secret@127.0.0.1:1"]'


@pytest.fixture
def write_plan(tmp_path, monkeypatch):
    daemon = daemon_at(2_016)
    monkeypatch.setattr(daemons, "HttpRpc", lambda url: daemon)

    def write(pinned, rpc, ledger="bitcoin-regtest"):
        text = plan_template.template("mine", 1, [(1, "http://127.0.0.1:1")], empty=True)
        tokens = "[chains.1.tokens]\n"
        row = f'USDC = {{ address = "{ADDRESS}", feed = "{ADDRESS}" }}\n'
        pin = daemon.blocks[pinned][0].id[::-1].hex()
        (tmp_path / "mine.toml").write_text(
            text.replace(tokens, tokens + row)
            + f'[chains.900]\nledger = "{ledger}"\nfeed = "{ADDRESS}"\n'
            + f'start_block = 2016\npin = "{pin}"\n{rpc}'
        )
        return tmp_path / "mine.toml"

    return write


def test_a_wrong_pin_stops_verify_and_deploy(write_plan):
    path = write_plan(2_015, RPC)
    for command in (network.verify, lambda path: network.deploy(path, path.parent / "key")):
        with pytest.raises(ConfigError, match=r"wrong pin: .* which is block 2015"):
            command(path)
    assert list(path.parent.iterdir()) == [path]
    with pytest.raises(ConfigError, match="another ledger than bitcoin-signet"):
        network.verify(write_plan(2_016, RPC, "bitcoin-signet"))


def test_a_pin_is_checked_or_reported_as_unchecked(write_plan):
    checked, unchecked = (network_plan.read(write_plan(2_016, rpc)) for rpc in (RPC, ""))
    assert "is block 2,016 on every daemon" in run_async(check_pins, checked)["pin of chain 900"]
    assert "NOT CHECKED" in run_async(check_pins, unchecked)["pin of chain 900"]
    assert plan_digest(checked) == plan_digest(unchecked)
