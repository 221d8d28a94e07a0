"""`keeper network` deploys from one plan file, and rejects a plan that cannot work."""

import json
import time
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.head_age import HeadAge
from keeper.common.abi import word
from keeper.common.errors import LocalError
from keeper.common.units import symbol
from keeper.contracts import deploy_data, encode_call
from keeper.contracts.records.committee import committee_of
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import Anvil
from keeper.network.deploy import deployment
from keeper.network.deploy.contract_calls import transaction, view
from keeper.network.deploy.contracts import install_committee
from keeper.network.deploy.creation import HOURLY_LIMIT_UUSD
from keeper.network.deploy.deployment_cost import DryRun
from keeper.network.epoch.ceremony import terms_of
from keeper.network.verify import contracts as network_contracts
from keeper.network.verify.contracts import (
    breaker_changes,
    committee_row,
    first_epoch,
    guard_changes,
)
from keeper.network.verify.founder import key_text
from keeper.settings import network
from keeper.settings.keys import address_of
from keeper.settings.network import listed_api, load
from keeper.settings.parameters import Parameters
from keeper.transactions.calls import BatchCall
from p2p.identity import peer_id_text
from p2p.types import Member
from tests.support.anvil import chain_of
from tests.support.commands import invoke_in_thread
from tests.support.releases.released_contracts import released_code
from tests.support.signing.ceremony import Ceremonies

pytestmark = pytest.mark.anvil

HUB, VENUE = 31501, 31502


async def invoke(*arguments: str, code: int = 0) -> str:
    """Run `keeper network WORDS` in a thread, as it runs its own loops; return what it said."""
    result = await invoke_in_thread("network", *arguments)
    assert result.exit_code == code, result.output or repr(result.exception)
    return result.output if code == 0 else str(result.exception)


async def unsafe(file: str) -> tuple[dict[str, Any], str]:
    """Return the rows of a `verify` that fails for a risk, and its messages."""
    arguments = ["network", "verify", file, "--json"]
    done = await invoke_in_thread(*arguments)
    assert (done.exit_code, "UNSAFE" in done.stderr) == (1, True), repr(done.exception)
    return json.loads(done.stdout), done.stderr


async def others(
    anvil: Anvil, name: str = "USDC", dollars: int = 1, token: str = "USDC", decimals: int = 6
) -> tuple[str, str]:
    """Put a token and a feed on a chain, as somebody else's."""
    wallet = BatchSender(anvil.rpc, anvil.chain, anvil.key(5))
    made, feed = await wallet.send(
        BatchCall(None, deploy_data("DevToken", "A token", token, decimals)),
        BatchCall(None, deploy_data("DevFeed", name, dollars * 10**8)),
    )
    assert made.contract is not None
    assert feed.contract is not None
    return "0x" + made.contract.hex(), "0x" + feed.contract.hex()


OTHER_GROUP_KEY = 0x79BE667EF9DCBBAC55A06295CE870B07029BFCDB2DCE28D959F2815B16F81798


async def found_by_record(hub, spec, outcome):
    """The record is refused until it is whole and all its members are bonded."""
    net, path = Ceremonies(3, 4), Path(outcome[1]).with_name("recovery-1.bin")
    wallets = [BatchSender(hub.rpc, hub.chain, hub.key(6 + seat)) for seat in range(4)]
    operators = [BatchSender.account(hub.key(6 + seat)) for seat in range(4)]
    committee = committee_of(
        spec, 1, tuple(map(Member, operators, net.terms.hosts, strict=False)), spec.rule_set
    )
    path.write_bytes(Ceremonies(3, 4).run().recovery().encode())
    arguments = (*outcome, "--record", str(path), "--yes")
    assert "not of epoch 1 of" in await invoke(*arguments, code=1)
    net.agree_on(terms_of(committee))
    record = net.run().recovery()
    path.write_bytes(replace(record, confirms=record.confirms[::-1]).encode())
    assert "is missing" in await invoke(*arguments, code=1)
    path.write_bytes(record.encode())
    for wallet, peer in zip(wallets, net.terms.hosts, strict=True):
        assert f"{peer_id_text(peer)} has no active bond" in await invoke(*arguments, code=1)
        data = encode_call("Bonds", "join", b"\1" * 20, peer)
        await wallet.send(BatchCall(spec.chain(spec.hub).contract("Bonds"), data, 10**20))
    await invoke(*arguments[:-1], code=1)  # it asks, and gets no answer
    output = await invoke(*arguments)
    key = net.shares()[0].group.x_only.hex()
    assert key in "".join(output.split())
    assert f"chain {VENUE}: registered" in output
    after = json.loads(await invoke("verify", outcome[1], "--json"))
    assert after["first group key"].startswith(f"0x{key}, made by the 4 first members")
    kept = Path(outcome[1]).with_suffix(".record")
    kept.unlink()
    assert "key is not checked. Ask" in (await unsafe(outcome[1]))[1]
    kept.write_bytes(record.encode())
    first = (
        OTHER_GROUP_KEY,
        committee.config,
        *("0x" + one.hex() for one in operators),
    )
    with pytest.raises(LocalError, match="not those of the record"):  # the founder's own key
        key_text(spec, first, kept)
    assert f"chain {VENUE}: registered" in await invoke(*arguments)
    other = Ceremonies(3, 4)
    other.seed += 1  # the same members make another key
    other.agree_on(terms_of(committee))
    path.write_bytes(other.run().recovery().encode())
    assert "already has the first key" in await invoke(*arguments, code=1)


async def deploy_with_an_interruption(hub, venue, file, key, monkeypatch):
    text, deploy, real = (
        file.read_text().replace('# max_penalty = "200"', 'max_penalty = "50"'),
        ("deploy", str(file), "--key", str(key), "--quorum-can-take-bitcoin"),
        deployment.deploy_chain,
    )
    edited = text.replace('# min_bond = "1"', 'min_bond = "5"').replace(
        "# payout_s = 86_400", "payout_s = 60"
    )
    edited = edited.replace('max_penalty = "50"', 'max_penalty = "60"')
    file.write_text(text)

    async def hub_only(wallet, *args, **options):
        if wallet.chain != HUB and not isinstance(wallet, DryRun):
            raise LocalError("interrupted")
        return await real(wallet, *args, **options)

    async def with_reorg(wallet, *args, **options):
        before = await venue.rpc.call("evm_snapshot")
        spec = await real(wallet, *args, **options)
        if wallet.chain == VENUE and not isinstance(wallet, DryRun):
            await venue.rpc.call("evm_revert", [before])
        return spec

    async def sent_on(anvil):
        return await anvil.rpc.call("eth_getTransactionCount", [founder, "latest"])

    async def submit_in_turn(chain, raw, submit=EvmChain.submit):
        # Anvil never mines a transaction whose predecessor is mined while it enters the pool.
        count = "eth_getTransactionCount"
        while await chain.endpoints.call(count, [founder, "pending"]) != (  # noqa: ASYNC110  a poll
            await chain.endpoints.call(count, [founder, "latest"])
        ):
            await trio.sleep(0.02)
        return await submit(chain, raw)

    async def state(code):
        arguments = ["network", "verify", str(file), "--strict", "--json"]
        done = await invoke_in_thread(*arguments)
        assert done.exit_code == code
        return json.loads(done.stdout)["deployment"]

    assert "can take all deposited coins" in await invoke(*deploy[:-1], code=1)
    chains = {chain: {"nonce": 0, "block": 80} for chain in (HUB, VENUE)}
    earlier_release = {"network": "07" * 32, "genesis_time_ms": 10**12, "chains": chains}
    file.with_suffix(".begun").write_text(json.dumps(earlier_release))
    with monkeypatch.context() as patch:
        patch.setattr(deployment, "deploy_chain", hub_only)
        await invoke(*deploy, code=1)
    assert (await state(1)).startswith("interrupted")
    file.write_text(edited)
    assert "had another plan" in await invoke(*deploy, code=1)
    file.write_text(text)
    founder = "0x" + address_of(bytes.fromhex(key.read_text().strip().removeprefix("0x"))).hex()
    on_hub, undeployed = await sent_on(hub), await venue.rpc.call("evm_snapshot")
    with monkeypatch.context() as patch:
        patch.setattr(deployment, "deploy_chain", with_reorg)
        patch.setattr(EvmChain, "submit", submit_in_turn)
        assert "so it is sent again" in await invoke(*deploy)
    assert await sent_on(hub) == on_hub, "a finished chain gets no further call"
    assert await state(1) == "complete", "no chain has a committee yet"
    await venue.rpc.call("evm_revert", [undeployed])  # a reorg after the command has ended
    assert "repeats `keeper network deploy`" in await invoke("verify", str(file), code=1)
    head = await venue.rpc.call("eth_getBlockByNumber", ["latest", False])
    new_block_s = max(int(head["timestamp"], 16), int(time.time())) + 60
    await venue.rpc.call("evm_mine", [new_block_s])  # an old head proves no reorg
    assert "deployed again" in await invoke(*deploy)
    assert await state(1) == "complete"
    file.write_text(edited)
    assert "min_bond is 1.0, not 5.0; payout_s is 86400, not 60" in (changed := await state(1))
    assert f"max_penalty_uusd of chain {HUB}" in changed
    assert changed.endswith("other initial parameters: competition.reward_ticks")
    file.write_text(text)


async def other_code_is_refused(hub, spec, file):
    intents = "0x" + spec.chain(HUB).contract("Intents").hex()
    current = await hub.rpc.call("eth_getCode", [intents, "latest"])
    await hub.rpc.call("anvil_setCode", [intents, "0x" + released_code("Intents", 2).hex()])
    await hub.mine()
    assert "Intents on chain 31501 is not that of" in await invoke("verify", file, code=1)
    await hub.rpc.call("anvil_setCode", [intents, current])
    await hub.mine()


async def other_limits_are_named(hub, spec):
    chain = spec.chain(HUB)
    initial = Parameters.decode(spec.parameters)
    tighter = replace(initial.breakers, lane_rate=initial.breakers.lane_rate // 2)
    assert await breaker_changes(hub.rpc, chain, replace(initial, breakers=tighter)) == [
        f"the breaker of chain {HUB} has looser limits for USDC",
    ]
    looser = replace(initial.breakers, lane_rate=2 * initial.breakers.lane_rate)
    assert await breaker_changes(hub.rpc, chain, replace(initial, breakers=looser)) == [
        f"the breaker of chain {HUB} has tighter limits for USDC",
    ]
    assert await guard_changes(hub.rpc, chain.with_vault(b"\1" * 20), 0) == [
        f"the breaker of chain {HUB} does not limit the vault 0x{'01' * 20}"
    ]


async def the_plans_keepers_are_added_outside_the_digest(spec, file, key):
    written = file.with_suffix(".json")
    before = {path: path.read_text() for path in (file, written)}
    file.write_text(before[file].replace("# api = [", "api = ["))
    assert "lists the plan's api" in await invoke("deploy", str(file), "--key", str(key))
    assert listed_api(written) == ["https://one.example", "https://two.example"]
    assert load(written).digest() == spec.digest()
    for path, text in before.items():
        path.write_text(text)


async def an_edited_descriptor_is_named(spec, file):
    hub = spec.chain(HUB)
    edited = replace(hub, start_block=hub.start_block + 1, max_penalty_uusd=10**15)
    chains = tuple(edited if chain is hub else chain for chain in spec.chains)
    file.with_suffix(".json").write_text(json.dumps(replace(spec, chains=chains).to_json()))
    named = (await unsafe(str(file)))[0]["deployment"]
    assert "founder and start blocks" in named
    assert f"max_penalty_uusd of chain {HUB}" in named
    assert "the first committee runs with another descriptor" in named
    file.with_suffix(".json").write_text(json.dumps(spec.to_json()))


async def a_founders_own_committee_is_refused(venue, spec, file):
    before, chain = await venue.rpc.call("evm_snapshot"), spec.chain(VENUE)
    founder = BatchSender(venue.rpc, venue.chain, venue.key(0))
    own = {"group_key": OTHER_GROUP_KEY, "config": b"\1" * 32}
    await install_committee({VENUE: founder}, [chain], epoch=2, members=[founder.address], **own)
    assert "did not begin with epoch 1" in await invoke("verify", file, code=1)
    await venue.rpc.call("evm_revert", [before])


async def the_founders_other_choices_are_named(hub, spec, file, monkeypatch):
    before, chain = await hub.rpc.call("evm_snapshot"), spec.chain(HUB)
    founder = BatchSender(hub.rpc, hub.chain, hub.key(0))
    breaker = "Breaker", chain.contract("Breaker")
    await founder.send(transaction(*breaker, "set_guard", founder.address, True))
    await founder.send(transaction(*breaker, "inflow", word(chain.tokens[0].address), 1))
    await install_committee(
        {HUB: founder}, [chain], epoch=1, members=[founder.address], group_key=1, config=b"\1" * 32
    )
    with monkeypatch.context() as patch:
        patch.setattr(EvmChain, "head_age", HeadAge(900, "the newest block is 900 s old"))
        rows, risks = await unsafe(file)
    for text in ("which is not a vault", "more USDC than its vaults hold", "is not on the list"):
        assert text in rows["deployment"]
    assert "900 s old" in risks
    await hub.rpc.call("evm_revert", [before])


def test_every_chain_needs_the_same_first_committee():
    honest = (7, b"config", "0xa", "0xb")
    assert committee_row({HUB: honest, VENUE: honest}) == "registered"
    assert committee_row({HUB: honest, VENUE: None}).startswith("not registered")
    for planted in ((7, b"config", "0xf"), (8, *honest[1:]), (0, b"config", "0xf")):
        with pytest.raises(LocalError, match="different first committees"):
            committee_row({HUB: honest, VENUE: planted})


async def test_a_committee_whose_first_key_is_revoked_is_still_registered(monkeypatch):
    state = {"current": 2, "group_key": 0, "config": b"\1" * 32, "members": ["0xa"]}

    async def view(_endpoints, _name, _address, function, *_epoch):
        return state[function]

    monkeypatch.setattr(network_contracts, "view", view)
    revoked = await first_epoch(Mock(), Mock())
    for key in (0, 7):
        assert committee_row({HUB: revoked, VENUE: (key, *revoked[1:])}) == "registered"


async def test_a_network_is_deployed_from_one_file(
    anvil_binary: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file, key = tmp_path / "mine.toml", tmp_path / "key"
    async with chain_of(anvil_binary, HUB) as hub, chain_of(anvil_binary, VENUE) as venue:
        key.write_text(hub.key(0).hex())
        chains = [f"--chain={one.chain}={one.url}#X-Key=0123456789KEY" for one in (hub, venue)]
        listed = ",".join("0x" + BatchSender.account(hub.key(6 + at)).hex() for at in range(4))
        await invoke("new", str(file), *chains, "--members", listed)
        assert "choose another" in await invoke("new", str(file), *chains, code=1)
        assert "add a token" in await invoke("verify", str(file), code=1)
        text = file.read_text()
        for anvil in (hub, venue):
            token, feed = await others(anvil)
            # `verify` compares two measurements of finality, which must not depend on real time.
            await anvil.rpc.call("anvil_setBlockTimestampInterval", [1])
            await anvil.mine(80)
            row = f'USDC = {{ address = "{token}", feed = "{feed}" }}\n'
            head, mark, tail = text.partition(f"[chains.{anvil.chain}.tokens]\n")
            text = head + mark + row + tail
        dollar_feed = feed
        _, feed = await others(venue, "ETH / USD", 4_000)
        text += f'ETH-USD = {{ feed = "{feed}", heartbeat_s = 3_600 }}\n'
        for anvil in (hub, venue):  # a market that no built-in set has
            _, link = await others(anvil, "LINK / USD", 20)
            table = f"[chains.{anvil.chain}.markets]\n"
            text = text.replace(table, f'{table}LINK-USD = "{link}"\n')
        _, coin_feed = await others(hub, "BTC / USD", 90_000)
        text += f'[chains.900]\nledger = "bitcoin-signet"\nfeed = "{coin_feed}"\n'
        ether, _ = await others(venue, token="WETH")
        wide, _ = await others(venue, decimals=18)
        for wrong, cause in (
            (wide.join(text.rsplit(token, 1)), "USDC has 18 decimals, but the parameter set"),
            (text.replace(feed, dollar_feed), "the feed of ETH-USD describes itself as 'USDC'"),
            (text.replace('# sequencer = "0x…"', f'sequencer = "{coin_feed}"', 1), "uptime feed"),
            (text.replace(token, dollar_feed), "is not an ERC-20 token"),
            (ether.join(text.rsplit(token, 1)), "the token given as USDC has the symbol 'WETH'"),
        ):
            file.write_text(wrong)
            assert cause in await invoke("verify", str(file), code=1)
        file.write_text(text.replace("# fill_fee = 100_000", "fill_fee = 0"))
        assert "fill_fee of 0" in (await unsafe(str(file)))[1]
        deploy = "deploy", str(file), "--key", str(key), "--quorum-can-take-bitcoin"
        assert "this plan can lose funds" in await invoke(*deploy, code=1)
        file.write_text(text)
        assert "final after" in await invoke("verify", str(file))
        assert "is not deployed" in await invoke(
            "found", str(file), "--key", str(key), "--record=none", code=1
        )
        await deploy_with_an_interruption(hub, venue, file, key, monkeypatch)
        spec = network.load(tmp_path / "mine.json")
        assert (spec.hub, [one.id for one in spec.chains]) == (HUB, [900, HUB, VENUE])
        assert [feed.market for feed in spec.chain(HUB).feeds] == [
            *map(symbol, ("BTC", "LINK-USD", "USDC"))
        ]
        assert spec.chain(spec.hub).contract("Bonds")
        perps = spec.chain(VENUE).contract("Perps")
        market = await view(venue.rpc, "Perps", perps, "market", symbol("ETH-USD"))
        assert market[9] == 25_000 * 10**8  # the skew scale: $100 million of ether
        assert Parameters.decode(spec.parameters).competition.bond_per_unit == 250_000_000
        assert [feed.heartbeat_s for feed in spec.chain(VENUE).feeds] == [3_600, 86_400, 86_400]
        assert [feed.market for feed in spec.chain(VENUE).feeds] == [
            symbol("ETH-USD"),
            symbol("LINK-USD"),
            symbol("USDC"),
        ]
        verified = await invoke("verify", str(file))
        assert "as released" in verified
        assert "contract version 7" in verified
        assert await view(venue.rpc, "Perps", perps, "order_delay") == 90
        assert "follow from the released creation code" in verified
        assert "not registered yet" in verified
        assert "bitcoin-signet from block 0, a coin at $90,000" in verified
        assert "keepers start at the genesis block" in verified
        assert "USDC $1, ETH-USD $4,000" in verified
        assert "USDC has the symbol 'USDC' and 6 decimals" in verified
        assert verified.count("WARNING") == 1
        assert "WARNING: the description lists none" in verified
        await the_plans_keepers_are_added_outside_the_digest(spec, file, key)
        await other_limits_are_named(hub, spec)
        await a_founders_own_committee_is_refused(venue, spec, str(file))
        await the_founders_other_choices_are_named(hub, spec, str(file), monkeypatch)
        assert "already deployed" in await invoke("deploy", str(file), "--key", str(key), code=1)
        await found_by_record(hub, spec, ("found", str(file), "--key", str(key)))
        after = json.loads(await invoke("verify", str(file), "--json", "--strict"))
        assert "the 4 members have 400" in after["seats"]
        assert all(member in after["members"].lower() for member in listed.split(","))
        assert after[f"hourly limits on chain {HUB}"] == f"USDC ${HOURLY_LIMIT_UUSD // 10**6:,}"
        await an_edited_descriptor_is_named(spec, file)
        file.write_text(text.replace('# native_usd = "3000"', 'native_usd = "2000"'))
        assert "native_usd is $2,000, but" in (await unsafe(str(file)))[1]
        file.write_text(text)
        await other_code_is_refused(hub, spec, str(file))
        other = json.loads((tmp_path / "mine.json").read_text())
        contracts: dict[str, Any] = other["chains"][1]["contracts"]
        unbound = BatchCall(None, deploy_data("Intents", contracts["Snapshots"], 60, []))
        (made,) = await BatchSender(hub.rpc, hub.chain, hub.key(0)).send(unbound)
        contracts["Intents"] = "0x" + made.contract.hex()
        (tmp_path / "mine.json").write_text(json.dumps(other))
        assert "the address of Intents does not" in await invoke("verify", str(file), code=1)
        contracts["Vault"], contracts["Awards"] = contracts["Awards"], contracts["Vault"]
        (tmp_path / "mine.json").write_text(json.dumps(other))
        assert "Awards on chain 31501" in await invoke("verify", str(file), code=1)
        (tmp_path / "mine.json").write_text(json.dumps(spec.to_json()))

        file.write_text(text.replace('set = "main"', 'set = "devnet"'))
        await venue.rpc.call("anvil_removeBlockTimestampInterval")
        await venue.rpc.call("anvil_mine", ["0x64", "0x258"])
        output = await invoke("verify", str(file), code=1)
        assert "state is stale after 60 s, but its blocks are final after" in output
        assert "the feed of ETH-USD was last updated" in output
        assert "the feed of USDC" not in output
        file.write_text(text.replace(f"[chains.{VENUE}", "[chains.1"))
        output = await invoke("verify", str(file), code=1)
        assert f"serves chain {VENUE}, not 1" in output
        assert "KEY" not in output
