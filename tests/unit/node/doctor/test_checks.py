"""`keeper doctor` grades each check on both sides of its threshold, and gives a remedy."""

import json
import socket
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from keeper.chain.rpc import RpcError
from keeper.cli import doctor as cli
from keeper.common.endpoint_url import redact_url
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.contracts import artifact, encode_call
from keeper.contracts.records.bonds import BondStatus
from keeper.margin.breaker import RestrictedAction
from keeper.network.doctor import contracts
from keeper.network.doctor.chains import NetworkChainChecks
from keeper.node.doctor import accounts, chains, endpoints, machine
from keeper.node.doctor import home as homes
from keeper.node.doctor import running as running_checks
from keeper.node.doctor.endpoints import EndpointSample
from keeper.node.doctor.finding import Finding, Grade, can_start
from keeper.settings import config, home, keys
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters
from p2p.frost.keyfile import TEST_KDF_COST
from tests.support.chains.light_client import execution_block
from tests.support.releases.released_contracts import sample_code
from tests.support.shared_data import shared_path

A = ChainId(31501)
runner = CliRunner()
FINE, ODD, BAD = Grade.OK, Grade.WARNING, Grade.FAILURE


def sample(**changes: Any) -> EndpointSample:
    return EndpointSample(
        **({"url": "http://a", "latency_s": 0.1, "chain": A, "number": 9} | changes)
    )


def agreement_finding(*numbers: int, hashes: Sequence[str] = ("0xaa", "0xaa")) -> Finding:
    samples = [sample(url=f"http://{i}", number=n, timestamp=n // 5) for i, n in enumerate(numbers)]
    return endpoints.compare_endpoints(A, {f"http://{i}": h for i, h in enumerate(hashes)}, samples)


def age_finding(*samples: EndpointSample) -> Finding:
    return endpoints.grade_ages(8453, samples, 100)[0]


def gas(balance: int, live: bool = True, units: int = 500_000) -> Finding:
    return accounts.grade_gas(A, "urgent", bytes(20), balance, 10, live, units)


JUDGED: list[tuple[str, Grade, Callable[[], Finding]]] = [
    ("keccak", FINE, lambda: machine.keccak("tiny-keccak")),
    ("keccak", ODD, lambda: machine.keccak("pycryptodome")),
    ("disk_sync", FINE, lambda: machine.disk_sync([0.001, 0.02, 0.5])),
    ("disk_sync", ODD, lambda: machine.disk_sync([0.021] * 3)),
    ("disk_sync", BAD, lambda: machine.disk_sync([0.21] * 3)),
    ("disk_space", FINE, lambda: machine.disk_space(2**40)),
    ("disk_space", ODD, lambda: machine.disk_space(2**30)),
    ("disk_space", BAD, lambda: machine.disk_space(2**20)),
    ("clock", FINE, lambda: machine.clock(1_000.0, [990, 1_002])),
    ("clock", ODD, lambda: machine.clock(1_000.0, [800, 870])),
    ("clock", BAD, lambda: machine.clock(1_000.0, [990, 1_003])),
    ("clock", ODD, lambda: machine.clock(1_000.0, [])),
    ("chain", FINE, lambda: endpoints.grade_endpoints(A, [sample()])[0]),
    ("chain", ODD, lambda: endpoints.grade_endpoints(A, [sample(latency_s=1.1)])[0]),
    ("chain", BAD, lambda: endpoints.grade_endpoints(A, [sample(chain=1)])[0]),
    ("chain", BAD, lambda: endpoints.grade_endpoints(A, [sample(error="refused")])[0]),
    ("agreement", FINE, lambda: agreement_finding(9, 69)),
    ("agreement", ODD, lambda: agreement_finding(9, 70)),
    ("age", BAD, lambda: age_finding(sample(timestamp=50))),
    ("age", ODD, lambda: age_finding(sample(), sample(url="http://b", timestamp=99))),
    ("agreement", ODD, lambda: agreement_finding(9, hashes=["0xaa"])),
    ("agreement", BAD, lambda: agreement_finding(9, 9, hashes=["0xaa", "0xbb"])),
    ("contracts", FINE, lambda: contracts.grade_code(A, {"Vault": 9})),
    ("contracts", BAD, lambda: contracts.grade_code(A, {"Vault": 9, "Perps": 0})),
    ("breaker", FINE, lambda: contracts.grade_breaker(A, {RestrictedAction.OPEN: 0}, paused=False)),
    ("breaker", ODD, lambda: contracts.grade_breaker(A, {RestrictedAction.OPEN: 2}, paused=False)),
    ("breaker", ODD, lambda: contracts.grade_breaker(A, {}, paused=True)),
    ("gas", FINE, lambda: gas(100_000_000)),
    ("gas", ODD, lambda: gas(99_999_999)),
    ("gas", ODD, lambda: gas(100_000_000, units=650_000)),
    ("gas", BAD, lambda: gas(4_999_999)),
    ("gas", ODD, lambda: gas(0, live=False)),
    ("bond", FINE, lambda: contracts.grade_bond(BondStatus.ACTIVE, 10, 10)),
    ("bond", ODD, lambda: contracts.grade_bond(BondStatus.ACTIVE, 9, 10)),
    ("bond", ODD, lambda: contracts.grade_bond(BondStatus.NONE, 0, 10)),
    ("bond", ODD, lambda: contracts.grade_bond(BondStatus.LEAVING, 10, 10)),
    ("bond", ODD, lambda: contracts.grade_bond(BondStatus.JAILED, 10, 10)),
    ("bond", BAD, lambda: contracts.grade_bond(BondStatus.TOMBSTONED, 0, 10)),
]


@pytest.mark.parametrize(("check", "grade", "judge"), JUDGED)
def test_each_check_grades_its_measurement(
    check: str, grade: Grade, judge: Callable[[], Finding]
) -> None:
    finding = judge()
    assert check in finding.check
    assert finding.grade is grade
    assert finding.message
    assert bool(finding.remedy) == (grade is not FINE)
    assert can_start([finding]) == (grade is not BAD)


def test_an_address_is_shown_without_its_secrets() -> None:
    assert redact_url("https://user:pass@rpc.example/v3/key") == "https://rpc.example"
    assert redact_url("/run/geth.ipc") == "/run/geth.ipc"
    (finding,) = endpoints.grade_endpoints(
        A, [sample(url="https://user:pass@rpc.example/v3/key", error="no")]
    )
    assert "pass" not in finding.message
    assert "key" not in finding.message


def test_pending_transactions_warn_only_while_no_node_sends_them() -> None:
    assert accounts.grade_nonces(A, "urgent", 5, 5, running=False) is None
    assert accounts.grade_nonces(A, "urgent", 5, 7, running=True) is None
    finding = accounts.grade_nonces(A, "urgent", 5, 7, running=False)
    assert finding is not None
    assert (finding.grade, finding.message[:1]) == (ODD, "2")


# --- a home ---------------------------------------------------------------------------------------


@pytest.fixture
def spec() -> NetworkSpec:
    contracts = tuple((name, name.encode().rjust(20, b"\1")) for name in ("Bonds", "Breaker"))
    chain = ChainSpec(A, contracts)
    return NetworkSpec(b"\7" * 32, 0, 500, A, (chain,), Parameters.devnet((A,)).encode())


@pytest.fixture
def folder(tmp_path: Path, spec: NetworkSpec) -> Path:
    file, password = tmp_path / "network.json", tmp_path / "password"
    file.write_text(json.dumps(spec.to_json()))
    password.write_text("secret\n")
    password.chmod(0o600)
    ports = []
    for _ in range(2):
        with socket.socket() as probe:
            probe.bind(("127.0.0.1", 0))
            ports.append(probe.getsockname()[1])
    home_dir = tmp_path / "home"
    home.create(
        home_dir,
        file,
        {A: ("http://127.0.0.1:1",)},
        "secret",
        mode="off",
        p2p_port=ports[0],
        http_port=ports[1],
        password_file=password,
        work=TEST_KDF_COST,
    )
    return home_dir


def run_doctor(folder: Path, *options: str) -> tuple[int, dict[str, dict[str, str]]]:
    done = runner.invoke(cli.app, ["--home", str(folder), "--json", *options])
    rows = {}
    for row in json.loads(done.stdout):
        known = rows.get(row["check"])
        if known is None or known["grade"] == "fine" or row["grade"] == "bad":
            rows[row["check"]] = row
    assert all(row["remedy"] for row in rows.values() if row["grade"] != "fine")
    return done.exit_code, rows


@pytest.mark.slow
def test_a_valid_home_passes(folder: Path) -> None:
    code, rows = run_doctor(folder, "--offline")
    assert code == 0
    assert {row["check"] for row in rows.values() if row["grade"] == "bad"} == set()
    names = {"keccak", "disk_sync", "configuration", "network", "key_files", "keys", "database"}
    assert names | {"password", "policies", "p2p_port", "http_port"} <= rows.keys()
    assert not (folder / ".doctor").exists()
    assert not (folder / "keeper.db").exists()
    result = runner.invoke(cli.app, ["--home", str(folder), "--offline"])
    assert "0 failures" in result.output


def edit(path: Path, old: str, new: str) -> None:
    path.write_text(path.read_text().replace(old, new))


def _bad_parameters(path: Path) -> None:
    path.write_text(json.dumps(json.loads(path.read_text()) | {"parameters": "0xc1"}))


FAULTS = [
    ("keys/operator.key", lambda path: path.chmod(0o644), "key_files"),
    ("keys", lambda path: path.chmod(0o777), "key_folder"),
    ("../password", lambda path: path.chmod(0o640), "password"),
    ("../password", lambda path: path.write_text("other\n"), "keys"),
    ("keys/identity.key", Path.unlink, "keys"),
    ("keys/epoch-1.voted", Path.touch, "database"),
    ("keeper.db", lambda path: path.write_bytes(b"no database" * 100), "database"),
    ("keeper.toml", lambda path: edit(path, 'liquidation = "', 'liquidation = "no-'), "policies"),
    ("keeper.toml", lambda path: path.write_text("[node]\nmood = 1\n"), "configuration"),
    ("keeper.toml", Path.unlink, "configuration"),
    ("network.json", _bad_parameters, "network"),
    ("keeper.toml", lambda path: edit(path, "[chains.31501]", "[chains.7]"), "network"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("file", "spoil", "check"), FAULTS)
def test_a_fault_of_a_home_is_found(folder, file, spoil, check):
    spoil(folder / file)
    code, rows = run_doctor(folder, "--offline")
    assert code == 1
    assert rows[check]["grade"] == "bad"


@pytest.mark.slow
def test_settings_readable_by_others_are_reported(folder: Path) -> None:
    for mode, grade in ((0o644, "odd"), (0o640, "fine"), (0o600, "fine")):
        (folder / "keeper.toml").chmod(mode)
        code, rows = run_doctor(folder, "--offline")
        assert (code, rows["settings_file"]["grade"]) == (0, grade)


def test_a_port_in_use_is_reported(folder: Path) -> None:
    settings = config.load(folder)
    with socket.socket() as listener:
        listener.bind((settings.http.host, settings.http.port))
        listener.listen()
        by_check = {finding.check: finding for finding in homes.ports(settings, running=False)}
        assert by_check["http_port"].grade is BAD
        assert by_check["p2p_port"].grade is FINE
        by_check = {finding.check: finding for finding in homes.ports(settings, running=True)}
        assert by_check["http_port"].grade is FINE


def test_bootstrap_needs_one_keeper_that_answers(folder: Path) -> None:
    path, first = folder / "keeper.toml", config.load(folder)
    assert [homes.bootstrap(first, linked=linked).grade for linked in (False, True)] == [ODD, FINE]
    addresses = ["/ip4/127.0.0.1/tcp/1", "/ip4/127.0.0.1/tcp/2"]
    path.write_text(path.read_text().replace("# bootstrap = []", f"bootstrap = {addresses}"))
    settings = config.load(folder)

    def second(host: str, port: int) -> None:
        if port != 2:
            raise OSError("refused")

    def nobody(host: str, port: int) -> None:
        raise OSError("refused")

    assert homes.bootstrap(settings, second).grade is FINE
    assert homes.bootstrap(settings, nobody).grade is ODD


def test_a_running_nodes_status_is_checked() -> None:
    good: dict[str, Any] = {"health": {"reasons": []}, "peers": [], "policy_faults": {}}

    def grades(status: Any) -> list[Grade]:
        return [finding.grade for finding in running_checks.check_status(status)]

    assert grades(good) == [FINE]
    sick = {"health": {"reasons": [["peers", "1 member linked"]]}, "policy_faults": {"slow": 2}}
    assert grades(good | sick) == [ODD, ODD]
    codes = "no_final_view", "no_sealed_view", "chain_behind", "index_differs", "not_validating"
    for code in codes:
        halted = {"reasons": [[code, "why"]], "notes": [["votes_missing", "member 2"]]}
        findings = running_checks.check_status(good | {"health": halted})
        assert [(one.grade, one.message) for one in findings] == [(BAD, "why"), (ODD, "member 2")]
    health = {"reasons": [["no_final_view", "why"]], "notes": [["no_view_yet", ""]]}
    assert grades(good | {"health": health}) == [ODD]
    for other in ({}, [], "hello", {"health": 1}):
        assert grades(other) == [BAD]


def test_a_pending_restart_is_reported(folder: Path) -> None:
    settings = config.load(folder)
    (kind, now), *_ = settings.policy_modes.items()
    assert not list(
        running_checks.check_running_policies({"policies": settings.policy_modes}, settings)
    )
    (finding,) = running_checks.check_running_policies(
        {"policies": {kind: now | {"policy": "mine"}}}, settings
    )
    assert (finding.grade, finding.remedy) == (ODD, "restart the keeper")
    assert "still runs mine in" in finding.message


# --- chains ---------------------------------------------------------------------------------------


class Endpoint:
    """One endpoint's answers; a test changes them."""

    def __init__(self, spec: NetworkSpec, own_keys: keys.Keys) -> None:
        self.answers: dict[str, Any] = {
            "eth_chainId": hex(A),
            "eth_getBlockByNumber": execution_block(32, bytes(32), 100),
            "eth_getProof": {},
            "eth_getTransactionReceipt": None,
            "pinned call": "0x",
            "eth_getLogs": [],
            "eth_config": {"next": None},
            "eth_gasPrice": "0xa",
            "eth_getBalance": hex(10**18),
            "eth_getTransactionCount": "0x5",
        }
        self.codes = {
            at: sample_code(artifact(name).bytecode) for name, at in spec.chains[0].contracts
        }
        abi_words = lambda *values: "0x" + b"".join(v.to_bytes(32, "big") for v in values).hex()  # noqa: E731  a table of one-liners
        self.calls = {
            encode_call("Vault", "successor"): abi_words(0, 0, 0),
            encode_call("Breaker", "guards", bytes(20))[:4]: abi_words(1),
            encode_call("Bonds", "stake", own_keys.address)[:4]: abi_words(10**19, 0, 0, 0, 1),
            encode_call("Bonds", "parameters")[:4]: abi_words(10**18, 1, 1, 1, 1),
            encode_call("Committee", "current"): abi_words(1),
            encode_call("Committee", "config", 1)[:4]: abi_words(0),
            encode_call("Bonds", "peer", own_keys.address)[:4]: abi_words(32, 0),
            encode_call("Committee", "members", 1)[:4]: abi_words(32, 4, 1, 2, 3, 4),
            encode_call("Committee", "is_member", 1, own_keys.address)[:4]: abi_words(0),
            encode_call("Breaker", "level", bytes(32), 0)[:4]: abi_words(0),
            encode_call("Breaker", "paused", bytes(32))[:4]: abi_words(0),
        }

    def answer(self, method: str, params: Sequence[Any]) -> Any:
        if method == "eth_call" and isinstance(params[1], dict):
            method = "pinned call"
        if method == "eth_call":
            return self.calls[bytes.fromhex(params[0]["data"][2:10])]
        if method == "eth_getCode" and method not in self.answers:
            return "0x" + self.codes[bytes.fromhex(params[0][2:])].hex()
        reply = self.answers[method]
        if isinstance(reply, Exception):
            raise reply
        return reply


async def worst_findings(
    folder: Path, spec: NetworkSpec, change: Callable[[Endpoint], None]
) -> dict[str, Finding]:
    settings = config.load(folder)
    own_keys = keys.load(settings.keys, settings.password())
    endpoint = Endpoint(spec, own_keys)
    change(endpoint)

    async def ask(url: str, method: str, params: Sequence[Any]) -> Any:
        return endpoint.answer(method, params)

    seen = await chains.examine(
        settings, spec, own_keys, False, ask, NetworkChainChecks(spec, settings)
    )
    worst: dict[str, Finding] = {}
    for finding in seen.findings:
        known = worst.get(finding.check)
        if known is None or list(Grade).index(finding.grade) > list(Grade).index(known.grade):
            worst[finding.check] = finding
    return worst


async def test_a_healthy_chain_passes(folder: Path, spec: NetworkSpec) -> None:
    by_check = await worst_findings(folder, spec, lambda _: None)
    grades = {
        check.removeprefix(f"chain_{A}"): finding.grade for check, finding in by_check.items()
    }
    fine = dict.fromkeys(("", "_contracts", "_breaker", "_gas", "_final", "bond"), FINE)
    # It has one endpoint alone, and its descriptor names no contract version.
    assert grades == fine | {"_agreement": ODD, "older_contracts": ODD}


@pytest.fixture
def with_vault(spec):
    (chain,) = spec.chains
    more = (("Committee", b"\x71" * 20), ("Vault", b"\x72" * 20))
    return replace(spec, chains=(replace(chain, contracts=(*chain.contracts, *more)),))


async def test_the_members_bonds_are_reported(folder, with_vault):
    by_check = await worst_findings(folder, with_vault, lambda _: None)
    assert by_check["seats"].grade is FINE
    assert "the 4 members have 40 in active bonds" in by_check["seats"].message


@pytest.mark.parametrize("version", [0, 4, 5])
async def test_older_contracts_get_one_warning_and_the_keeper_can_start(
    folder, with_vault, version
):
    spec = replace(with_vault, chains=(replace(with_vault.chains[0], version=version),))
    by_check = await worst_findings(folder, spec, lambda _: None)
    assert by_check["older_contracts"].grade is ODD
    assert by_check["older_contracts"].remedy.startswith("end it")
    assert f"chain_{A}_creation" not in by_check
    assert can_start(by_check.values())


async def test_a_lasting_rate_limit_is_not_reported_as_missing_logs(folder, spec):
    settings = config.load(folder)
    endpoint = Endpoint(spec, keys.load(settings.keys, settings.password()))

    async def ask(url, method, params):
        if method == "eth_getLogs":
            raise RpcError(url, 429, "HTTP status", status=429)
        return endpoint.answer(method, params)

    seen = await chains.examine(
        settings, spec, None, False, ask, NetworkChainChecks(spec, settings)
    )
    (failed,) = [finding for finding in seen.findings if finding.grade is BAD]
    assert "checks were skipped" in failed.message
    assert "too many requests" in failed.message


async def test_a_migrated_vault_must_be_a_guard(folder, with_vault):
    spec = replace(with_vault, generation=2)

    def migrated(endpoint: Endpoint) -> None:
        successor = b"\x99" * 20
        endpoint.codes[successor] = endpoint.codes[spec.chains[0].vault]
        answer = successor.rjust(32, b"\0") + (5).to_bytes(32, "big") * 2
        endpoint.calls[encode_call("Vault", "successor")] = "0x" + answer.hex()

        endpoint.calls[encode_call("Breaker", "guards", successor)[:4]] = "0x" + bytes(32).hex()

    by_check = await worst_findings(folder, spec, migrated)
    assert f"vault guard 0x{'99' * 20}" in by_check[f"chain_{A}_vault"].remedy


async def test_unknown_code_is_reported(folder, with_vault):
    spec = replace(with_vault, chains=(replace(with_vault.chains[0], version=6),))
    by_check = await worst_findings(
        folder, spec, lambda endpoint: endpoint.codes.update({spec.chains[0].vault: b"1"})
    )
    assert "Vault is not this release's" in by_check[f"chain_{A}_creation"].message


BLOCK = execution_block(32, bytes(32), 100)


def test_slow_finality_is_reported_with_the_measured_and_the_allowed_time() -> None:
    finding = endpoints.grade_finality(A, "it", 900, 60)
    assert finding.grade == BAD
    assert "900 s" in finding.message
    assert "60 s" in finding.message
    assert endpoints.grade_finality(A, "it", 900, 2_100).grade is FINE
    assert endpoints.grade_finality(A, "it", 900, 0).grade is FINE, "a keeper without a network"


def test_an_upcoming_fork_is_reported() -> None:
    following = {"next": {"activationTime": 1_800_974_423}}
    (finding,) = endpoints.grade_forks(A, BLOCK, following, True)
    assert (finding.grade, "2027-01-26" in finding.message) == (ODD, True)
    path = shared_path("cases/chains/sepolia.json")
    (finding,) = endpoints.grade_forks(A, json.loads(path.read_text()), following, False)
    assert finding.grade is ODD
    assert "Amsterdam" in finding.message
    assert not list(endpoints.grade_forks(A, BLOCK, {"next": None}, True))


CHANGES: list[tuple[str, Any, str, Grade]] = [
    ("eth_chainId", "0x1", f"chain_{A}", BAD),
    ("eth_chainId", RemoteFault("x", Reason.UNREACHABLE), f"chain_{A}", BAD),
    ("eth_chainId", [], f"chain_{A}", BAD),
    ("eth_getBlockByNumber", None, f"chain_{A}", BAD),
    ("eth_getBlockByNumber", {"number": 7}, f"chain_{A}", BAD),
    ("eth_getBlockByNumber", {**BLOCK, "gasUsed": "0x7"}, f"chain_{A}_fork", BAD),
    ("pinned call", RpcError("x", -32602, "invalid block tag"), f"chain_{A}_calls", BAD),
    ("eth_getProof", RpcError("x", -32602, "proof window"), f"chain_{A}_proofs", ODD),
    ("eth_config", {"next": {"activationTime": 1_800_974_423}}, f"chain_{A}_fork", FINE),
    ("eth_getLogs", RpcError("x", 4444, "pruned history"), f"chain_{A}_history", BAD),
    ("eth_getCode", "0x", f"chain_{A}_contracts", BAD),
    ("eth_gasPrice", {}, f"chain_{A}", BAD),
    ("eth_getBalance", "0x0", f"chain_{A}_gas", ODD),
    ("eth_getBalance", LocalError("broken"), f"chain_{A}", BAD),
]


@pytest.mark.parametrize(("method", "answer", "check", "grade"), CHANGES)
async def test_a_faulty_or_malformed_rpc_reply_gets_a_grade(
    folder: Path, spec: NetworkSpec, method: str, answer: Any, check: str, grade: Grade
) -> None:
    by_check = await worst_findings(
        folder, spec, lambda endpoint: endpoint.answers.update({method: answer})
    )
    assert by_check[check].grade is grade


@pytest.mark.parametrize(("full_history", "grade"), [("false", ODD), ("true", BAD)])
async def test_only_a_keeper_that_reads_all_history_needs_old_logs(
    folder: Path, spec: NetworkSpec, full_history: str, grade: Grade
) -> None:
    def prune(endpoint: Any) -> None:
        answer, first = endpoint.answer, hex(spec.chain(A).start_block)

        def pruned(method: str, params: Sequence[Any]) -> Any:
            if method == "eth_getLogs" and params[0].get("fromBlock") == first:
                raise RpcError("x", 4444, "pruned history")
            return answer(method, params)

        endpoint.answer = pruned

    edit(folder / "keeper.toml", "[node]\n", f"[node]\nfull_history = {full_history}\n")
    assert (await worst_findings(folder, spec, prune))[f"chain_{A}_history"].grade is grade


async def test_a_malformed_contract_response_does_not_crash(
    folder: Path, spec: NetworkSpec
) -> None:
    def garbage(endpoint: Endpoint) -> None:
        endpoint.calls = dict.fromkeys(endpoint.calls, "0x1234")

    by_check = await worst_findings(folder, spec, garbage)
    assert by_check[f"chain_{A}"].grade is BAD


@pytest.mark.slow
def test_unreachable_endpoints_make_the_command_fail(folder: Path) -> None:
    code, rows = run_doctor(folder)
    assert code == 1
    assert rows[f"chain_{A}"]["grade"] == "bad"
    assert rows["clock"]["grade"] == "odd"


def test_a_light_client_makes_one_endpoint_enough() -> None:
    findings = [endpoints.compare_endpoints(A, {}, [sample()], proven) for proven in (False, True)]
    assert [finding.grade for finding in findings] == [ODD, FINE]


@pytest.mark.parametrize(("chain", "is_advised"), [(1, True), (8453, False), (421614, False)])
def test_a_light_client_is_advised_only_for_a_chain_that_has_one(chain, is_advised):
    assert ("light_client" in endpoints.compare_endpoints(chain, {}, []).remedy) == is_advised


@pytest.mark.slow
@pytest.mark.parametrize(("limit", "warns"), [(0, True), (100, False)])
def test_a_price_for_early_fills_needs_a_limit(folder: Path, limit: int, warns: bool) -> None:
    policy = folder.parent / "early.py"
    policy.write_text(
        "from policies.api import FillingPolicy\n"
        "class Early(FillingPolicy):\n"
        "    early_risk_ppm = 50\n"
        "    def bid(self, quote, view): return 0\n"
    )
    path = folder / "keeper.toml"
    text = path.read_text().replace("[policies]\n", f'[policies]\nfilling = "{policy}:Early"\n')
    path.write_text(f"{text}\n[filling]\nearly_exposure_usd = {limit}\n")
    finding = homes.policies(config.load(folder))
    assert ("early_exposure_usd" in finding.message) == ("restart" in finding.remedy) == warns
