"""Only a node with a Bitcoin chain loads the Bitcoin client and payer."""

import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
import trio
import trio.testing

from keeper.chain.bitcoin.client import BitcoinChain
from keeper.contracts.records.committee import committee_of
from keeper.devnet.nodes.litecoind import CHAIN, ledger_spec, with_litecoin
from keeper.network.epoch.member import MemberWork
from keeper.network.node import Node
from keeper.settings import config, home, network
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.standalone.services import register_services
from p2p.frost.keyfile import TEST_KDF_COST
from p2p.types import Member
from tests.support.blocks import in_background
from tests.support.models.clearing import NETWORK, A, B
from tests.support.shared_data import ROOT
from tests.support.signing.keys import deal

PLAIN = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode())
COINS = replace(
    PLAIN,
    chains=(*PLAIN.chains, ledger_spec()),
    parameters=with_litecoin(Parameters.devnet([A, B])).encode(),
)


@pytest.mark.slow
@pytest.mark.parametrize(("spec", "pays"), [(PLAIN, False), (COINS, True)])
async def test_a_member_has_a_payer_only_if_the_network_has_a_bitcoin_chain(
    tmp_path: Path, spec: NetworkSpec, pays: bool
) -> None:
    file = tmp_path / "network.json"
    file.write_text(json.dumps(spec.to_json()))
    urls = {chain.id: ("http://user:word@127.0.0.1:9",) for chain in spec.chains}
    keys = home.create(
        tmp_path / "home",
        file,
        urls,
        "pw",
        mode="live",
        p2p_port=4001,
        http_port=9640,
        work=TEST_KDF_COST,
    )
    settings = config.load(tmp_path / "home")
    node = Node(
        settings,
        network.load(settings.network_file),
        keys,
        TEST_KDF_COST,
        register_services=register_services,
    )
    assert isinstance(node.chains.get(CHAIN), BitcoinChain) is pays
    me = Member(keys.address, keys.peer_id)
    others = [Member(bytes([at]) * 20, b"peer %d" % at) for at in range(3)]
    members = tuple(sorted((me, *others), key=lambda member: member.address))
    committee = committee_of(node.network, 1, members, node.network.rule_set)
    group, shares = deal(3, 4)
    share = shares[group.identifiers[members.index(me)]]
    epochs = node.epochs
    work = MemberWork(node.parts, settings, committee, share, epochs.registry, epochs.keygen)
    assert (work.payer is not None) is pays
    assert ("coins" in {rule.name for rule in work.session.setting.rules}) is pays
    async with in_background(node.recorder.run):  # ends what the node has opened
        await trio.testing.wait_all_tasks_blocked()
    node.store.close()


@pytest.mark.slow
def test_a_node_without_bitcoin_does_not_import_the_bitcoin_client() -> None:
    code = (
        "import sys, keeper.network.node; print([m for m in sys.modules if 'chain.bitcoin' in m])"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True
    )
    assert done.stdout.strip() == "[]"
