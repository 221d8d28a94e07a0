"""`keeper trade flow check`: a second payer verifies a plan and the flow that implements it."""

import json
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from keeper.cli.common.state import home_state
from keeper.cli.main import app
from keeper.cli.trade.flow import check as flow_check
from keeper.cli.trade.flow import plan as cli_plan
from keeper.common.errors import ConfigError
from keeper.common.units import symbol
from keeper.flows import planning
from keeper.snapshot.decisions import AgreedPrice
from tests.contracts.flows import followed_home
from tests.support.flows.net import FIRST, START_BALANCE

home, deployed = followed_home.home, followed_home.deployed  # fixtures
Home, hexed = followed_home.Home, followed_home.hexed

WANTED = 500_000
ACCOUNT = "11" * 32
SENT = 500_501
FUNDS = 505_523
"""The cheaper maker's balance: just enough for `SENT`, the deposit and rounding."""


@dataclass
class PlanFiles:
    """The files of alice's plan over bob's lane. Carol's lane is more expensive."""

    home: Home
    stopped: bool = False

    def file(self, name: str) -> Path:
        return self.home.folder / f"{name}.json"

    def read(self, name: str) -> Any:
        return json.loads(self.file(name).read_text())

    def write(self, name: str, value: Any) -> None:
        self.file(name).write_text(json.dumps(value))

    def plan(self, *makers: str, **rates: int) -> None:
        """Write plan.json, and flow.json with another two legs in it."""
        self.write("offers", [self.offer(maker, **rates) for maker in makers or ("bob", "carol")])
        arguments = [
            "trade",
            "flow",
            "plan",
            str(self.file("offers")),
            "--out",
            str(self.file("route")),
        ]
        arguments += ["--from", f"{FIRST}:USDC", "--to", f"{FIRST + 1}:USDC", "--account", ACCOUNT]
        arguments += ["--payer", self.who("alice"), "--amount", str(WANTED)]
        self.home.run(*arguments, "--plan", str(self.file("plan")))
        self.home.run(
            "trade", "flow", "draft", *map(str, map(self.file, ("route", "legs"))), *self.out()
        )
        self.write("offers", [self.offer(maker) for maker in ("bob", "carol")])

    def out(self) -> tuple[str, str]:
        return "--out", str(self.file("flow"))

    def who(self, name: str) -> str:
        return hexed(self.home.net.envs[0].actor(name))

    def offer(self, maker: str, **rates: int) -> dict[str, Any]:
        fee = {"bob": 1_000, "carol": 9_000}[maker]
        ends = {"origin": FIRST, "destination": FIRST + 1, "asset": "USDC"}
        row = {"maker": self.who(maker), **ends, "fee_ppm": fee, "p50_ms": 1, "p95_ms": 2_000}
        return row | rates

    def check(self, *more: str) -> tuple[int, Any]:
        """Return the exit status and the JSON output."""
        names = [str(self.file(name)) for name in ("flow", "plan", "offers")]
        arguments = [
            "trade",
            "flow",
            "check",
            names[0],
            "--plan",
            names[1],
            "--offers",
            names[2],
            *more,
        ]
        arguments += ["--home", str(self.home.folder)]
        result = CliRunner().invoke(app, [*arguments, "--json"])
        plain = CliRunner().invoke(app, arguments)
        assert result.exit_code == plain.exit_code
        if not isinstance(result.exception, SystemExit | None):
            raise result.exception
        value = json.loads(result.stdout)
        assert value["sound"] is (result.exit_code == 0)
        assert ("wrong" in plain.stdout) is bool(value["faults"])
        return result.exit_code, value

    def fault(self, *more: str) -> str:
        try:
            status, value = self.check(*more)
        except ConfigError as error:
            return str(error)
        assert status == 1
        return "; ".join(value["faults"])


@pytest.fixture
def files(home: Home, monkeypatch: pytest.MonkeyPatch) -> PlanFiles:
    plan_files = PlanFiles(home)
    here, there = home.net.envs
    here.call("DevToken", "mint", here.actor("alice"), 2 * WANTED)
    there.call("DevToken", "mint", there.actor("bob"), FUNDS - START_BALANCE)
    there.call("DevToken", "mint", there.actor("carol"), 2 * WANTED)
    home.view()

    async def state(folder: Path) -> Any:
        """Return the certified state, with agreed prices and a vault on every chain."""
        certified = await home_state(folder)
        more = (("Vault", b"\x0b" * 20), ("Breaker", b"\x0c" * 20))
        chains = tuple(
            replace(chain, contracts=tuple(sorted((*chain.contracts, *more))))
            for chain in certified.spec.chains
        )
        prices = {symbol("USDC"): AgreedPrice(symbol("USDC"), 10**8, False)}
        spec, agreed = (
            replace(certified.spec, chains=chains),
            replace(certified.agreed, prices=prices),
        )
        return replace(certified, spec=spec, agreed=agreed)

    async def ask(_: object, chain: int, to: bytes, name: str, function: str, *args: object) -> Any:
        if name == "Breaker":
            stopped = plan_files.stopped and args[0] == here.actor("bob").ljust(32, b"\0")
            return (2 if stopped else 0,)
        return home.net.envs[chain - FIRST].call(name, function, *args).values

    for module in (cli_plan, flow_check):
        monkeypatch.setattr(module, "home_state", state)
    monkeypatch.setattr(planning, "call_view", ask)
    plan_files.plan()
    return plan_files


@pytest.mark.slow
def test_a_valid_plan_passes_and_extra_legs_are_listed(files: PlanFiles) -> None:
    status, value = files.check()
    assert (status, value["faults"]) == (0, [])
    assert (value["payer"], value["account"]) == (files.who("alice"), "0x" + ACCOUNT)
    assert (value["delivered"], value["sent"]) == (WANTED, SENT)
    assert [leg["amount"] for leg in value["beyond"]] == [100, 70]
    assert [leg["index"] for leg in value["beyond"]] == [2, 3]


@pytest.mark.slow
def test_funds_locked_for_the_flow_itself_still_count_for_the_maker(files: PlanFiles) -> None:
    net, flow, maker = files.home.net, files.home.flow, files.home.net.envs[1].actor("bob")
    assert flow.legs[1].payer == maker
    assert net.held(1, "bob") == FUNDS
    for function in ("pledge", "prepare"):
        for index, who in enumerate(("alice", "bob")):  # each on its own chain
            net.send(index, "Escrow", function, *flow.entry(index), sender=who)
        files.home.view()
        assert files.check()[0] == 0
    assert net.held(1, "bob") == FUNDS - WANTED - WANTED // 100
    # The control: for another flow with the same legs, the maker has no funds left.
    files.home.run(
        "trade", "flow", "draft", str(files.file("route")), *files.out(), "--number", "1"
    )
    assert "but the funds and its capacity allow" in files.fault()


Change = Callable[[PlanFiles], None]


def planned(change: Callable[[Any], object]) -> Change:
    def made(files: PlanFiles) -> None:
        value = files.read("plan")
        change(value)
        files.write("plan", value)

    return made


def plan(change: Callable[[Any], object]) -> Change:
    return planned(lambda value: change(value["plan"]))


def flow(index: int, **fields: Any) -> Change:
    def made(files: PlanFiles) -> None:
        value = files.read("flow")
        value["legs"][index] |= fields
        files.write("flow", value)

    return made


def stop(files: PlanFiles) -> None:
    files.stopped = True


def spend(files: PlanFiles) -> None:
    there = files.home.net.envs[1]
    there.call("DevToken", "transfer", there.actor("dave"), FUNDS // 2, sender="bob")


def swap(files: PlanFiles) -> None:
    value = files.read("flow")
    first, last, *_ = value["legs"]
    first["receiver"], last["payer"] = (files.who("carol"),) * 2
    files.write("flow", value)


def over_the_expensive_lane(files: PlanFiles) -> None:
    """Plan as if there were no cheaper lane."""
    files.plan("carol")


def with_a_slow_rival(files: PlanFiles) -> None:
    """Give the plan a needlessly short deadline that excludes the cheaper lane."""
    files.write("offers", [files.offer("bob", p95_ms=5_000), files.offer("carol")])
    expensive = files.read("plan")
    expensive["plan"]["request"]["deadline_ms"] = 3_000
    files.write("plan", expensive)


CHANGES: list[tuple[Change, str]] = [
    (plan(lambda row: row["certificate"].update(bound=WANTED)), "claimed bound 500000 is below"),
    (plan(lambda row: row["certificate"].update(bound=WANTED + 600)), "ppb is above the"),
    (over_the_expensive_lane, "below"),
    (with_a_slow_rival, "its deadline of 3000 ms excludes the lane"),
    (stop, "cursed"),
    (spend, "but the funds and its capacity allow"),
    (plan(lambda row: row["hops"][0].update(amount=500_502)), "is sent 500502, but the funds"),
    (plan(lambda row: row["hops"][0].update(amount=500_500)), "does not give 500000"),
    (plan(lambda row: row["hops"][0].update(least_out=500_001)), "does not give 500001"),
    (plan(lambda row: row.update(delivered=500_001)), "does not deliver what it claims"),
    (plan(lambda row: row.update(delivered=400_000)), "ppb is above the"),
    (plan(lambda row: row.update(sent=500_500)), "sends another amount"),
    (planned(lambda row: row.update(deposit_ppm=999_999)), "deposits of 999999 ppm"),
    (plan(lambda row: row["hops"][0].update(venue="0x" + "77" * 20)), "no pool or bridge 0x7777"),
    (plan(lambda row: row["certificate"].update(prices={})), f"no price for {FIRST}:USDC"),
    (
        planned(lambda row: row.update(account="0x" + "22" * 32)),
        "lacks a payment of the plan: 500000",
    ),
    (plan(lambda row: row["request"].update({"to": f"{FIRST + 1}:WETH"})), "no agreed price"),
    (flow(0, amount=500_502), "lacks a payment of the plan: 500501 on chain 41001"),
    (flow(1, amount=499_999), "lacks a payment of the plan: 500000 on chain 41002"),
    (flow(1, receiver="0x" + "22" * 32), "lacks a payment of the plan: 500000"),
    (swap, "lacks a payment of the plan: 500501"),
]


@pytest.mark.parametrize(("change", "why"), CHANGES)
@pytest.mark.slow
def test_an_invalid_plan_is_rejected_with_the_reason(
    files: PlanFiles, change: Change, why: str
) -> None:
    assert files.check()[0] == 0  # the control
    change(files)
    assert why in files.fault()


@pytest.mark.slow
def test_the_reader_chooses_the_allowed_gap_and_deposit(files: PlanFiles) -> None:
    value = files.read("plan")
    value["plan"]["certificate"]["bound"] += 600
    files.write("plan", value)
    assert "ppb is above the 1000000 allowed" in files.fault("--gap", "1000")
    assert files.check("--gap", "3000")[0] == 0
    assert "deposits of 10000 ppm, not 20000" in files.fault("--gap", "3000", "--deposit", "20000")


@pytest.mark.slow
def test_the_account_must_stay_healthy_until_the_funds_arrive(
    files: PlanFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    for seconds, why in (
        (0, "may be liquidated before anything arrives"),
        (1, "2000 ms in transit, but the account is safe for 1000 ms"),
    ):
        monkeypatch.setattr(planning, "safe_seconds", lambda *_, found=seconds: found)
        assert why in files.fault()
    monkeypatch.setattr(planning, "safe_seconds", lambda *_: 2)
    assert files.check()[0] == 0


@pytest.mark.parametrize("name", ["flow", "plan", "offers"])
@pytest.mark.parametrize(
    "text", ["", "{}", "5", "[" * 100_000, " " * (1 << 21) + "{}", "[{}]", "1e999", "[NaN]"]
)
@pytest.mark.slow
def test_malformed_or_missing_files_are_rejected(files: PlanFiles, name: str, text: str) -> None:
    files.file(name).write_text(text)
    with pytest.raises(ConfigError):
        files.check()
    files.file(name).unlink()
    with pytest.raises(ConfigError):
        files.check()


@pytest.mark.slow
def test_a_check_needs_tables_that_match_the_agreed_state(
    files: PlanFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    state = flow_check.home_state

    async def other(folder: Path) -> Any:
        return replace(await state(folder), differing=(FIRST + 1,))

    monkeypatch.setattr(flow_check, "home_state", other)
    with pytest.raises(ConfigError, match=rf"certified state \(chain {FIRST + 1}"):
        files.check()


def test_offers_for_chains_outside_the_network_are_refused(files: PlanFiles) -> None:
    files.write("offers", [files.offer("bob") | {"origin": 5}])
    with pytest.raises(ConfigError, match="chain 5, which the network does not have"):
        files.check()
