"""One devnet regains its quorum, seats another keeper, and slashes a Byzantine member."""

import json
import os
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
from eth_account import Account
from eth_account.messages import encode_typed_data

from keeper.chain.http import HttpRpc
from keeper.contracts import encode_call
from keeper.contracts.records.bonds import SLASHED_TOPIC, BondStatus
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import mnemonic_key
from keeper.devnet.cluster import scaled_timeout
from keeper.devnet.control import Control, read
from keeper.devnet.launch import PASSWORD
from keeper.devnet.traders import FIRST_ACCOUNT
from keeper.flows.standing.margin_table import MIN_OWNERS
from keeper.network.deploy.contract_calls import view
from keeper.settings import keys, network
from keeper.transactions.calls import BatchCall
from keeper.web.client import get_json
from p2p.consensus.signing import EcdsaSigner, vote_hash
from p2p.identity import peer_id_from_text
from p2p.service import Channel
from p2p.transport.host import Libp2pNetwork
from p2p.types import Committee, Kind, Member, Vote
from p2p.wire import encode
from tests.support.shared_data import ROOT

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p, pytest.mark.usefixtures("anvil_binary")]
UP_S = 600
DEPOSIT = 2_000 * 10**6
AHEAD = 4  # the conflicting votes are this many views ahead, so they are still open on arrival


@contextmanager
def kept_devnet(folder: Path) -> Iterator[tuple[Control, dict[str, Any]]]:
    """Play the scenario `quorum-lost`, and yield its running devnet and its report."""
    log, report = folder.with_suffix(".out"), folder.with_suffix(".json")
    command = ["devnet", "up", "--json", "--scenario", "quorum-lost", "--keep"]
    command += ["--report", str(report), "--dir"]
    with log.open("w") as out:
        process = subprocess.Popen(
            [sys.executable, "-m", "tests.support.scenarios", *command, str(folder)],
            cwd=ROOT,
            stdout=out,
        )
    try:
        deadline = time.monotonic() + scaled_timeout(UP_S)
        while "running in" not in log.read_text():
            assert process.poll() is None, "the devnet ended"
            assert time.monotonic() < deadline, log.read_text()
            time.sleep(0.2)
        yield read(folder), json.loads(report.read_text())
    finally:
        process.send_signal(signal.SIGTERM)
        process.wait(scaled_timeout(60))
    assert process.returncode == 0


async def until(
    description: str, ask: Callable[[], Awaitable[Any]], seconds: float, pause_s: float = 0.2
) -> Any:
    """Ask again until the answer is true, for at most so many seconds."""
    deadline = time.monotonic() + scaled_timeout(seconds)
    while time.monotonic() < deadline:
        answer = await ask()
        if answer:
            return answer
        await trio.sleep(pause_s)
    raise AssertionError(f"{description} did not come within {seconds} s")


@contextmanager
def joining(folder: Path) -> Iterator[None]:
    """Let one more keeper join for the length of the block."""
    joiner = subprocess.Popen(
        [sys.executable, "-m", "keeper", "network", "join", str(folder)], cwd=ROOT
    )
    try:
        yield
    finally:
        joiner.send_signal(signal.SIGTERM)
        joiner.wait(20)


async def sealed_status(home: Path) -> dict[str, Any] | None:
    """Return the status of a node that has seen a seal, or None."""
    try:
        text = await trio.Path(home / "keeper.toml").read_text()
    except OSError:
        return None
    port = int(text.split("[http]")[1].split("port = ")[1].split()[0])
    value: dict[str, Any] | None = await get_json("127.0.0.1", port, "/status")
    return value if value and value.get("sealed_view", 0) > 0 and value["seals"] > 0 else None


async def test_a_committee_survives_an_outage_a_new_member_and_a_liar(tmp_path: Path) -> None:
    with kept_devnet(tmp_path / "net") as (control, report), joining(control.folder):
        check_outage(report)
        value = await until("following", partial(sealed_status, control.folder / "joiner"), 60)
        assert value["final_view"] > 0
        await prove_solvency(control, tmp_path / "statement")
        await wait_until_seated(control)
        await slashes_a_byzantine_member(control)


def check_outage(report: dict[str, Any]) -> None:
    """With two of four keepers down, nothing is sealed or executed until they return."""
    assert report["failed"] == []
    assert report["sealed_without_quorum"] == 0
    assert report["ready_without_quorum"] == 0
    assert "no_sealed_view" in report["reasons"]
    assert (report["liquidatable"], report["tasks_executed"]) == (1, 0)
    assert report["tasks_executed_after"] > 0


async def prove_solvency(control: Control, folder: Path) -> None:
    """Let one of many depositors prove its solvency, with a key that the command never sees."""
    spec = network.load(control.folder / "network.json")
    hub = spec.chain(spec.hub)
    vault, token = hub.contract("Vault"), hub.tokens[0].address
    assert vault is not None
    rpc = HttpRpc(control.chains[str(hub.id)])
    secrets = [mnemonic_key(FIRST_ACCOUNT + at) for at in range(MIN_OWNERS + 1)]

    async def deposit(secret: bytes) -> None:
        wallet = BatchSender(rpc, hub.id, secret)
        await wallet.send(
            BatchCall(token, encode_call("DevToken", "mint", wallet.address, DEPOSIT)),
            BatchCall(token, encode_call("DevToken", "approve", vault, DEPOSIT)),
            BatchCall(vault, encode_call("Vault", "deposit", 0, token, DEPOSIT)),
        )

    async with trio.open_nursery() as nursery:
        for secret in secrets:
            nursery.start_soon(deposit, secret)
    await rpc.aclose()
    home = control.keepers[0]["home"]
    claim = ("--equity", "1000", "--health", "1.3", "--reader", "A Lender", "--home", home)

    async def asked() -> bool:
        result = await keeper("ask", str(folder), *claim, "--json")
        return not result.returncode and json.loads(result.stdout)["stand so well"] >= MIN_OWNERS

    await until("the owners' keys", asked, 120, pause_s=2)
    typed = json.loads((folder / "sign.json").read_text())
    signed = Account.sign_message(encode_typed_data(full_message=typed), secrets[5]).signature
    (folder / "signature").write_text(signed.hex())
    out = str(folder / "standing.json")
    result = await keeper(
        "prove", str(folder), "--out", out, "--signature", str(folder / "signature"), "--json"
    )
    check = shlex.split(json.loads(result.stdout)["to check"])[4:]
    check[check.index("network.json")] = str(control.folder / "network.json")
    assert (await keeper("verify", *check)).returncode == 0


async def keeper(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Run `keeper trade solvency` as a user does."""
    command = [sys.executable, "-m", "keeper", "trade", "solvency", *arguments]
    return await trio.to_thread.run_sync(
        partial(subprocess.run, command, cwd=ROOT, capture_output=True, text=True, check=False)
    )


async def wait_until_seated(control: Control) -> None:
    """Wait until the joiner votes and seals with the others in the next epoch, on every chain."""
    homes = [Path(entry["home"]) for entry in control.keepers] + [control.folder / "joiner"]

    async def seated() -> list[dict[str, Any]] | None:
        values = [await sealed_status(home) for home in homes]
        members = [v for v in values if v and v["epoch"] == 2 and v["phase"] == "member"]
        sealed = [v for v in members if v["members"] == 5 and v["sealed_view"] > v["began"] + 4]
        return sealed if len(sealed) == len(homes) else None

    values = await until("epoch 2", seated, 120, pause_s=1)
    assert sorted(value["member"] for value in values) == [0, 1, 2, 3, 4]
    spec = network.load(control.folder / "network.json")
    for chain in spec.chains:
        rpc, contract = HttpRpc(control.chains[str(chain.id)]), chain.contract("Committee")
        assert await view(rpc, "Committee", contract, "current") == 2
        await rpc.aclose()


def vote(committee: Committee, signer: EcdsaSigner, number: int, digest: bytes) -> Vote:
    """Return a signed notarize vote."""
    me = committee.index_of(signer.address)
    assert me is not None
    signature = signer.sign(vote_hash(committee, Kind.NOTARIZE, number, digest))
    return Vote(committee.epoch, Kind.NOTARIZE, number, digest, me, signature)


async def slashes_a_byzantine_member(control: Control) -> None:
    """Kill a member, and send two conflicting notarize votes with its key."""
    spec = network.load(control.folder / "network.json")
    homes = [*(Path(entry["home"]) for entry in control.keepers), control.folder / "joiner"]
    opened = [keys.load(home / "keys", PASSWORD) for home in homes]
    members = tuple(
        sorted(
            (Member(member_keys.address, member_keys.peer_id) for member_keys in opened),
            key=lambda m: m.address,
        )
    )
    committee = Committee(spec.id, 2, members, spec.digest())
    byzantine = opened[3]
    stop(homes[3])
    signer = EcdsaSigner(byzantine.operator)
    known = tuple(peer["address"] for peer in control.keepers[:-1])
    p2p = Libp2pNetwork(byzantine.identity, "/ip4/127.0.0.1/tcp/0", known)
    others = frozenset(peer_id_from_text(text.rsplit("/", 1)[1]) for text in known)
    p2p.set_roles(others, others)
    rpc = HttpRpc(control.chains[str(spec.hub)])
    bonds = spec.chain(spec.hub).contract("Bonds")
    assert bonds is not None

    async def tombstoned() -> bool:
        status = await get_json("127.0.0.1", control.keepers[0]["http_port"], "/status")
        for n in (1, 2):
            lie = vote(committee, signer, status["view"] + AHEAD, bytes([n]) * 32)
            p2p.broadcast(bytes((Channel.CONSENSUS,)) + encode(lie))
        amount, *_, state = await view(rpc, "Bonds", bonds, "stake", byzantine.address)
        return bool(state == BondStatus.TOMBSTONED and amount == 0)

    async def linked() -> bool:
        return sum(row.connected for row in p2p.peers()) == len(others)

    async with trio.open_nursery() as nursery:
        await nursery.start(p2p.run)
        await until("links to all others", linked, 30)
        await until("the slash", tombstoned, 30)
        nursery.cancel_scope.cancel()
    reporter = await slash_reporter(rpc, bonds, byzantine.address)
    await rpc.aclose()
    assert reporter in {member.address for member in members} - {byzantine.address}


async def slash_reporter(rpc: HttpRpc, bonds: bytes, keeper: bytes) -> bytes:
    """Return whose evidence took a bond. The penalty of a late winner has the same event."""
    topics = ["0x" + SLASHED_TOPIC.hex(), "0x" + keeper.rjust(32, b"\0").hex()]
    query = {"address": "0x" + bonds.hex(), "fromBlock": "0x0", "topics": topics}
    logs = await rpc.call("eth_getLogs", [query])
    _, reporter = max((int(log["data"][-128:-64], 16), log["data"][-40:]) for log in logs)
    return bytes.fromhex(reporter)


def stop(home: Path) -> None:
    """End the keeper process of a home, which this test's devnet started."""
    for entry in Path("/proc").iterdir():
        try:
            line = (entry / "cmdline").read_bytes().decode(errors="replace")
        except OSError, ValueError:
            continue
        if f"run\0--home\0{home}\0" in line:
            os.kill(int(entry.name), signal.SIGKILL)
