"""`keeper network governor` with a key, an unmodified Safe, and OpenZeppelin's timelock."""

import io
import json
from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from keeper.cli.main import app
from keeper.common.crypto.encrypted_file import TEST_KDF_COST
from keeper.common.formatting import utc_time
from keeper.common.hashing import keccak
from keeper.contracts import encode_call, topic
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.contract_harness import ZERO_ADDRESS, ContractHarness
from keeper.devnet.nodes.litecoind import CHAIN as COINS
from keeper.devnet.nodes.litecoind import ledger_spec
from keeper.devnet.protocols import packages
from keeper.margin.breaker import GLOBAL_SCOPE, BreakerLevel, chain_scope
from keeper.network.deploy.contracts import deploy_chain
from keeper.settings import home
from keeper.settings.network import NetworkSpec, account_id
from keeper.settings.parameters import Parameters
from keeper.settings.parameters.json_format import to_json
from keeper.settings.rules import RULE_SET
from keeper.transactions.sessions.notes import PendingTransactions
from tests.support.anvil import chain_of
from tests.support.in_process import run_command
from tests.support.protocols.lending import CACHE
from tests.support.protocols.safe import deploy_safe

pytestmark = pytest.mark.anvil
HUB, NETWORK = 31501, keccak(b"governor")
PARAMETERS = Parameters.devnet([HUB])


class Founder:
    """The deployer of a network with one chain, in the working directory."""

    def __init__(self, anvil, hub, folder):
        self.anvil, self.hub, self.folder, self.harness = anvil, hub, folder, ContractHarness(anvil)
        self.breaker = "0x" + hub.contract("Breaker").hex()
        self.write_network()
        for account in (0, 1):
            (folder / f"{account}.key").write_text(anvil.key(account).hex())

    def make_home(self):
        options = {"mode": "off", "p2p_port": 1, "http_port": 2, "work": TEST_KDF_COST}
        place = self.folder / "home", self.folder / "network.json", {HUB: (self.anvil.url,)}
        home.create(*place, "password", bootstrap=(), password_file=None, **options)

    def write_network(self, *others):
        self.spec = NetworkSpec(
            NETWORK, 0, 500, HUB, (self.hub, *others), PARAMETERS.encode(), rule_set=RULE_SET
        )
        (self.folder / "network.json").write_text(json.dumps(self.spec.to_json()))

    async def run(self, line, *, fails=False):
        """Return the JSON of a command of `keeper network`, or its error."""
        if line.startswith("governor"):
            line += f" --network network.json --rpc {HUB}={self.anvil.url}"
        output, errors = io.StringIO(), io.StringIO()
        status = await run_command(app, ["network", *line.split(), "--json"], output, errors)
        assert bool(status) == fails, errors.getvalue()
        return errors.getvalue() if fails else json.loads(output.getvalue())

    async def shown(self, column):
        return [row[column] for row in await self.run("governor show")]

    async def curse(self, scope, actions):
        for action in actions:
            data = encode_call("Breaker", "grades", scope, action)
            call = {"to": self.breaker, "data": "0x" + data.hex()}
            (read,) = (await self.anvil.rpc.call("eth_createAccessList", [call]))["accessList"]
            level = min(read["storageKeys"]), f"0x{BreakerLevel.CURSED:064x}"
            await self.anvil.rpc.call("anvil_setStorageAt", [self.breaker, *level])
        await self.anvil.mine(1)

    async def log_grade(self, scope, level):
        """Emit `Graded` from the breaker's address, and return the time of its block."""
        call = self.anvil.rpc.call
        code = await call("eth_getCode", [self.breaker, "latest"])
        # MSTORE(0, level), then LOG3(0, 96, Graded, scope, 5)
        emit = f"0x60{level:02x}5f5260057f{scope.hex()}7f{topic('Breaker', 'Graded').hex()}60605fa3"
        await call("anvil_setCode", [self.breaker, emit])
        await self.harness.send(self.breaker, "0x")
        block = await call("eth_getBlockByNumber", ["latest", False])
        await call("anvil_setCode", [self.breaker, code])
        return int(block["timestamp"], 16)


version_6 = pytest.mark.parametrize("founder", [6], indirect=True)


@pytest.fixture
async def founder(anvil_binary, tmp_path, monkeypatch, request):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    async with chain_of(anvil_binary, HUB) as anvil:
        hub = await deploy_chain(
            BatchSender(anvil.rpc, HUB, anvil.key(0)),
            NETWORK,
            PARAMETERS,
            hub=True,
            venue=False,
            markets=[],
            version=getattr(request, "param", None),
            assets=[("USDC", 10**8)],
            receivers=[account_id(NETWORK, number.to_bytes(20)) for number in range(4)],
        )
        yield Founder(anvil, hub, tmp_path)


@pytest.mark.parametrize("founder", [6, 7], indirect=True)
async def test_a_key_pauses_resumes_and_hands_over(founder):
    run, (first, second, *_) = founder.run, founder.harness.accounts
    assert "either --key" in await run("governor pause", fails=True)
    assert "no chain 5" in await run("governor pause --key 0.key --chain 5", fails=True)
    assert f"only {first} can" in await run("governor pause --key 1.key", fails=True)
    for command, paused in (("pause", True), ("resume", False)):
        results = [await run(f"governor {command} --key 0.key") for _ in range(2)]
        assert [len(row["sent"]) for (row,) in results] == [1, 0]
        assert await founder.shown("paused") == [paused]

    for nominee in (second, "none"):
        await run(f"governor hand-over {nominee} --key 0.key")
    await run("governor accept --key 1.key", fails=True)
    await run(f"governor hand-over {second} --key 0.key")
    assert await founder.shown("nominee") == [second]
    await run("governor accept --key 1.key")
    assert await founder.shown("governor") == [second]


async def test_the_governor_can_neither_pause_again_nor_lift_nor_exclude(founder):
    await founder.run("governor pause --key 0.key")
    await founder.anvil.rpc.call("evm_increaseTime", [6 * 3_600])
    await founder.anvil.mine(1)
    assert await founder.shown("paused") == [False]
    for line, approval in (
        ("pause", "pause"),
        (f"lift --chain {HUB}", "lift"),
        (f"exclude-feed USDC --chain {HUB}", "exclusion"),
        (f"include-feed USDC --chain {HUB}", "exclusion --withdraw"),
    ):
        refusal = await founder.run(f"governor {line} --key 0.key", fails=True)
        assert f"`keeper network approve {approval}`" in " ".join(refusal.split())


@version_6
async def test_the_governor_lifts_a_curse_in_version_6(founder):
    run = founder.run
    await founder.curse(GLOBAL_SCOPE, range(6))
    printed = await run(f"governor lift --chain {HUB} --print calls")
    assert [call["data"][-1] for call in printed["calls"]] == list("543210")
    await founder.harness.send(founder.breaker, printed["calls"][0]["data"])
    assert len((await run(f"governor lift --chain {HUB} --key 0.key"))[0]["sent"]) == 5
    assert await founder.shown("cursed") == [[]]


@version_6
async def test_a_lift_waits_until_reverted_decisions_have_expired(founder):
    lift = f"governor lift --chain {HUB}"
    expiry = await founder.log_grade(GLOBAL_SCOPE, BreakerLevel.CURSED) + 3_600
    await founder.curse(GLOBAL_SCOPE, range(6))
    await founder.anvil.rpc.call("evm_mine", [expiry])
    for option in ("--key 0.key", "--print calls"):
        assert utc_time(expiry) in await founder.run(f"{lift} {option}", fails=True)
    assert len((await founder.run(f"{lift} --print calls --now"))["calls"]) == 6

    await founder.log_grade(GLOBAL_SCOPE, BreakerLevel.STOP)
    await founder.log_grade(chain_scope(COINS), BreakerLevel.CURSED)
    await founder.anvil.rpc.call("evm_mine", [expiry + 600])
    await founder.run(f"{lift} --key 0.key")
    assert await founder.shown("cursed") == [[]]


async def test_the_note_of_an_interrupted_pause_does_not_replace_a_later_one(founder, monkeypatch):
    with monkeypatch.context() as interrupted:
        interrupted.setattr(PendingTransactions, "drop", lambda *_: None)
        await founder.run("governor pause --key 0.key")
    for command in ("resume", "pause"):
        await founder.run(f"governor {command} --key 0.key")
    assert await founder.shown("paused") == [True]


@version_6
async def test_other_chains_are_governed_separately(founder):
    founder.write_network(replace(founder.hub, id=HUB + 1))
    assert "one chain" in await founder.run("governor pause --print safe", fails=True)
    assert f"--rpc {HUB + 1}=URL" in await founder.run("governor pause --key 0.key", fails=True)
    founder.write_network(ledger_spec())
    assert await founder.shown("paused") == [True, False]
    await founder.curse(chain_scope(COINS), [5])
    assert await founder.shown("cursed") == [[], ["sign"]]
    await founder.run(f"governor lift --chain {COINS} --key 0.key")
    assert await founder.shown("cursed") == [[], []]
    await founder.run(f"governor pause --chain {COINS} --key 0.key")
    assert f"--chain {COINS}" in await founder.run("governor resume --key 0.key", fails=True)
    await founder.run(f"governor resume --chain {COINS} --key 0.key")
    assert await founder.shown("paused") == [False, False]


async def test_a_safe_and_a_timelock_execute_the_printed_calls(founder, monkeypatch):
    harness, owner = founder.harness, founder.harness.accounts[0]
    safe = await deploy_safe(harness, [0])
    path = "build/contracts/TimelockController.json"
    built = packages.artifact("@openzeppelin/contracts@5.1.0", path, CACHE)
    timelock = await harness.deploy(built["abi"], built["bytecode"], 60, [owner], [owner], owner)

    async def by_safe(line):
        batch = await founder.run(f"{line} --print safe")
        assert (batch["chainId"], batch["meta"]["createdFromSafeAddress"]) == (
            str(HUB),
            safe.address,
        )
        approval_by_sender = int(owner, 16).to_bytes(32) + bytes(32) + b"\1"
        for call in batch["transactions"]:
            fields = call["to"], int(call["value"]), bytes.fromhex(call["data"][2:]), 0, 0, 0, 0
            await safe.tx("execTransaction", *fields, *[ZERO_ADDRESS] * 2, approval_by_sender)

    async def by_timelock(line):
        printed = await founder.run(f"{line} --print timelock")
        await harness.send(printed["schedule"]["to"], printed["schedule"]["data"])
        await founder.anvil.rpc.call("evm_increaseTime", [printed["delay_s"]])
        return await harness.send(printed["execute"]["to"], printed["execute"]["data"])

    await founder.run(f"governor hand-over {safe.address} --key 0.key")
    await by_safe("governor accept")
    assert "not a Timelock" in await founder.run("governor pause --print timelock", fails=True)
    await by_safe(f"governor hand-over {timelock.address}")
    for command in ("accept", "pause", "resume", "pause"):
        await by_timelock(f"governor {command}")
    assert await founder.shown("paused") == [True]

    folder = founder.folder
    founder.make_home()
    agreed = SimpleNamespace()
    state = SimpleNamespace(spec=founder.spec, parameters=PARAMETERS, agreed=agreed)
    monkeypatch.setattr("keeper.cli.network.parameters.home_state", AsyncMock(return_value=state))
    (folder / "set.json").write_text(json.dumps(to_json(PARAMETERS)))
    receipt = await by_timelock("parameters propose set.json --home home")
    assert PARAMETERS.encode().hex() in receipt["logs"][0]["data"]


@version_6
async def test_the_governor_excludes_any_feed_but_an_assets_last_in_version_6(founder):
    run = founder.run
    founder.write_network(replace(founder.hub, id=HUB + 1))
    other, own = (f"USDC --chain {chain} --key 0.key" for chain in (HUB + 1, HUB))
    assert "choose one of USDC" in await run(f"governor exclude-feed X{other}", fails=True)
    for sent in (1, 0):
        assert len((await run(f"governor exclude-feed {other}"))[0]["sent"]) == sent
    assert "the last feed of USDC" in await run(f"governor exclude-feed {own}", fails=True)
    for sent in (1, 0):
        assert len((await run(f"governor include-feed {other}"))[0]["sent"]) == sent
    assert (await run(f"governor exclude-feed {own}"))[0]["sent"]
