"""A running policy is swapped, rolled back, paused and repaired, and its status stays true."""

import json
from contextlib import asynccontextmanager, closing
from itertools import count

import msgspec
import pytest
import structlog
import trio

from keeper.cli.common.keeper_api import is_running
from keeper.cli.status_text import policy_text
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.node import supervisor
from keeper.node.dashboard.policies import PolicyDashboard
from keeper.node.doctor import home as doctor
from keeper.node.policy_runtime.control import control_of
from keeper.node.policy_runtime.instance import PolicyInstance
from keeper.node.policy_runtime.swap import SwapAnswer, SwapRequest
from keeper.node.policy_runtime.versions import DeployedCode, VersionStore
from keeper.settings import config
from policies.api import Act, MarketView
from policies.sandbox import discovery
from policies.sandbox.kernel import Isolation
from policies.sandbox.process import ChildProcess, PolicySpec
from tests.support import conditions
from tests.support.commands import invoke_in_thread
from tests.support.policies.views import market_view
from tests.support.timeouts import fail_after

POLICY = """
from typing import Annotated
import msgspec
from policies.api import *
from amounts import PRICE

class Config(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    factor: Annotated[int, msgspec.Meta(description="x", extra_json_schema={"updatable": True})] = 1

class Mine:
    manifest = Manifest(kind=Kind.LIQUIDATION, config=Config, budget_ms=2000)
    def __init__(self, config): self.config = config
    def decide(self, view, state):
        print("view", view.view)
        assert not (view.tasks and view.seed == 77_777), "unlucky"
        step = PlanStep("a", 1, "liquidate", bytes(20), (("size", Wide(1)),))
        price = PRICE * self.config.factor
        return [Act(t.task, price, Wide(1), 1, "", 0, (step,)) for t in view.tasks], state
"""


class Keeper:
    """The policy runtime of one home, with a view for each call of `price`."""

    def __init__(self, folder):
        self.home, self.code = folder / "home", folder / "mine.py"
        self.home.mkdir()
        self.code.write_text(POLICY)
        self.set_price(5)
        self.configure("")
        self._numbers = count(1)

    def set_price(self, price):
        self.code.with_name("amounts.py").write_text(f"PRICE = {price}")

    def configure(self, line, mode="live"):
        (self.home / "keeper.toml").write_text(
            f'[node]\nmode = "{mode}"\n[http]\nport = 9\n[chains.1]\nrpc = ["http://127.0.0.1:9"]\n'
            f'[policies]\nliquidation = "{self.code}:Mine"\n[policy.liquidation]\n{line}\n'
        )

    @asynccontextmanager
    async def running(self, settings=None):
        settings = settings or config.load(self.home)
        with supervisor.locked(self.home), closing(Store(self.home / "it.db")) as self.store:
            spec = control_of(self.store).configured_spec(settings, "liquidation")
            self.page = PolicyDashboard(settings, self.store, bytes(20), Metrics())
            self.policy = PolicyInstance(
                "liquidation", "", spec, self.home, self.store, lambda _: None, Metrics()
            )
            with fail_after(120):
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self.policy.run)
                    await self.price()
                    yield
                    nursery.cancel_scope.cancel()

    async def price(self):
        with trio.CancelScope(shield=True):  # a node never abandons a view and then continues
            (decision, *_) = (
                await self.policy.decide(market_view(next(self._numbers) + 100))
            ).decisions
        return decision.price if isinstance(decision, Act) else None

    async def until_price(self, price):
        while await self.price() != price:  # noqa: ASYNC110
            await trio.sleep(0.05)

    async def until(self, **fields):
        while not fields.items() <= self.page.status()["policy_status"][0].items():  # noqa: ASYNC110
            await trio.sleep(0.05)

    def alerts(self):
        return [one.cause for one in conditions.alerts(self.page) if one.kind != "starting"]

    async def command(self, *arguments):
        """Run a command while views keep arriving."""
        line = ["policy", *arguments, "--home", str(self.home), "--json"]
        async with trio.open_nursery() as nursery:
            if is_running(self.home):
                nursery.start_soon(self.until_price, -1)
            result = await invoke_in_thread(*line)
            nursery.cancel_scope.cancel()
        return str(result.exception) if result.exit_code else json.loads(result.stdout)


@pytest.fixture
def keeper(tmp_path, monkeypatch):
    for module in ("control", "instance"):
        monkeypatch.setattr(f"keeper.node.policy_runtime.{module}.POLL_S", 0.1)
    with structlog.testing.capture_logs() as logs:
        made = Keeper(tmp_path)
        made.logs = logs
        yield made


async def test_an_edit_runs_only_after_a_swap_and_a_rollback_undoes_it(keeper):
    async with keeper.running():
        keeper.set_price(700)
        await keeper.until(source_differs=True, checked=False)
        keeper.configure("factor = 2")
        await keeper.until_price(10)
        await keeper.policy.host.kill("test")
        await keeper.until_price(10)
    async with keeper.running():
        assert await keeper.price() == 10
        swapped = await keeper.command("swap", "--shadow", "1")
        assert isinstance(swapped, dict), swapped
        assert swapped["differ"] == swapped["views"] > 0
        await keeper.until(source_differs=False, checked=True, code_hash=swapped["code_hash"])
        assert await keeper.price() == 1_400
        await keeper.command("rollback")
        assert await keeper.price() == 10
    (row,) = await keeper.command("versions")
    assert (row["previous"], row["source_differs"]) == (swapped["code_hash"], True)
    assert "view 101" in [line["text"] for line in keeper.logs if line["event"] == "policy_output"]


@pytest.mark.long
async def test_code_that_fails_its_check_or_its_shadow_run_is_refused(keeper):
    async with keeper.running():
        keeper.set_price("1 // 0")
        assert "ZeroDivisionError" in await keeper.command("swap")
        keeper.set_price(6)
        keeper.code.write_text(POLICY.replace("view.seed == 77_777", "100 < view.view < 100_000"))
        assert "failed in shadow: exception: AssertionError" in await keeper.command("swap")
        assert await keeper.price() == 5


async def test_a_misspelt_setting_is_reported_until_it_is_corrected(keeper):
    keeper.configure("facter = 2")
    assert "unknown field `facter`" in str(doctor.policies(config.load(keeper.home)))
    async with keeper.running():
        assert "does not load" in keeper.alerts()[0]
        assert not conditions.health(keeper.page).ready
        keeper.configure("factor = 3")
        await keeper.until(state="running")
        assert (await keeper.price(), keeper.alerts()) == (15, [])
        keeper.configure("facter = 4")
        await keeper.until(error="the policy has no setting facter")
        assert "keeps its earlier settings" in keeper.alerts()[0]


async def test_answers_without_work_do_not_end_the_alert_about_a_crash_on_a_task(keeper):
    async with keeper.running():
        await keeper.policy.decide(MarketView(1, 0, 77_777, tasks=market_view().tasks))
        while not keeper.policy.host._retried:  # noqa: ASYNC110
            await trio.sleep(0.05)
        assert not (await keeper.policy.decide(MarketView(2, 0, 0))).fault
        assert "AssertionError: unlucky (mine.py:15)" in keeper.alerts()[0]
        assert (await keeper.price(), keeper.alerts()) == (5, [])
    (failure,) = (line for line in keeper.logs if line["event"] == "policy_failed")
    assert "in decide" in failure["exception"]


async def test_a_pause_survives_a_restart_and_a_stop_waits_for_open_bids(keeper):
    await keeper.command("pause")
    async with keeper.running():
        assert await keeper.price() is None
        assert "paused" in keeper.page.status_sentence()
        await keeper.command("resume")
        await keeper.until_price(5)
        work = ["", "1 commitment", "1 commitment"]
        control_of(keeper.store).open_work = work.pop
        await control_of(keeper.store).finish()
        assert (work, await keeper.price()) == ([], None)


async def test_a_slow_machine_is_named_and_the_policy_is_not_blamed(keeper, monkeypatch):
    async def no_cpu(_):
        await trio.sleep_forever()

    async with keeper.running():
        host = keeper.policy.host
        with monkeypatch.context() as patch:
            patch.setattr(type(host), "budget_s", 0.01)
            patch.setattr(ChildProcess, "_flush", no_cpu)
            patch.setattr(ChildProcess, "_is_runnable", lambda _: True)
            patch.setattr(ChildProcess, "cpu_times", lambda _: (0, 0))
            assert await keeper.price() is None
        keeper.page.poll(trio.current_time())
        assert not host.faults
        assert keeper.alerts() == [
            "this machine was too slow to run a policy in time; the policy is not at fault"
        ]
        assert await keeper.price() == 5


async def test_a_swap_to_another_policy_renames_it_and_a_rollback_restores_the_name(keeper):
    at_start = config.load(keeper.home)
    async with keeper.running():
        await keeper.command("swap", "closer", "--shadow", "0")
        assert control_of(keeper.store).as_running(at_start).policies["liquidation"] == "closer"
        assert config.load(keeper.home).policies["liquidation"] == "closer"
        assert keeper.page.status()["policies"]["liquidation"]["policy"] == "closer"
        await keeper.command("rollback")
        assert await keeper.price() == 5
    assert config.load(keeper.home).policies["liquidation"] == f"{keeper.code}:Mine"


@pytest.mark.parametrize("folder", ["os.path.dirname(__file__)", "'.'"])
async def test_modules_that_a_policy_adds_to_its_import_path_are_copied(keeper, folder):
    (keeper.code.parent / "lib/src").mkdir(parents=True)
    keeper.code.with_name("amounts.py").rename(keeper.code.parent / "lib/src/amounts.py")
    top = f"import os, sys\nsys.path.append(os.path.join({folder}, 'lib/src'))"
    keeper.code.write_text(top + POLICY)
    async with keeper.running():
        assert await keeper.price() == 5


async def test_a_new_epoch_and_a_restart_need_only_the_copy(keeper):
    settings = config.load(keeper.home)
    async with keeper.running():
        keeper.code.unlink()
        spec = control_of(keeper.store).configured_spec(settings, "liquidation")
        assert spec == keeper.policy.host.spec
    async with keeper.running():
        assert await keeper.price() == 5
        await keeper.until(source_differs=True)


async def test_a_node_that_is_built_again_keeps_the_settings_that_it_had_taken(keeper):
    at_start = config.load(keeper.home)
    async with keeper.running():
        keeper.configure("factor = 2")
        await keeper.until_price(10)
    async with keeper.running(control_of(keeper.store).as_running(at_start)):
        assert await keeper.price() == 10


async def test_a_swap_refuses_settings_that_it_would_not_apply(keeper):
    assert "move them to [policy.liquidation]" in await keeper.command(
        "swap", f"{keeper.code}:Mine@factor=2"
    )


def test_the_doctor_says_that_a_corrected_file_needs_a_swap(keeper):
    keeper.set_price("1 // 0")
    versions, name = VersionStore(keeper.home), f"{keeper.code}:Mine"
    versions.deploy("liquidation", versions.copy(name, name))
    keeper.set_price(5)
    assert "runs an earlier copy" in str(doctor.policies(config.load(keeper.home)))


def test_an_edit_that_ran_in_shadow_mode_does_not_replace_checked_code_in_live_mode(keeper):
    versions, name = VersionStore(keeper.home), f"{keeper.code}:Mine"
    checked = msgspec.structs.replace(versions.copy(name, name), checked=True)
    versions.deploy("liquidation", checked)
    spec = PolicySpec("mine", name)
    for price in (6, 7):
        keeper.set_price(price)
        edited = versions.version_to_run("liquidation", spec, sends=False)
        assert edited == versions.copy(name, name)
    assert versions.version_to_run("liquidation", spec, sends=True) == checked
    assert versions.deployment("liquidation") == DeployedCode({name: checked})
    versions.version_to_run("liquidation", spec, sends=False)
    promoted = msgspec.structs.replace(edited, checked=True)
    versions.deploy("liquidation", promoted)
    assert versions.version_to_run("liquidation", spec, sends=True) == promoted
    assert versions.deployment("liquidation").previous == checked


async def test_a_live_policy_takes_neither_code_nor_settings_that_are_meant_for_shadow_mode(keeper):
    other = keeper.code.with_name("other.py")
    other.write_text(POLICY)
    name, versions = f"{other}:Mine", VersionStore(keeper.home)
    async with keeper.running():
        keeper.code = other
        keeper.configure("factor = 9", mode="shadow")
        await keeper.until(
            error="keeper.toml names another policy, which needs a restart or a swap"
        )
        versions.write("liquidation.request", SwapRequest("1", versions.copy(name, name)))
        while (versions.folder / "liquidation.request").exists():  # noqa: ASYNC110
            await trio.sleep(0.05)
        assert "runs in live mode" in versions.read("liquidation.answer", SwapAnswer).error
        assert await keeper.price() == 5


async def test_a_stopped_keeper_refuses_a_fresh_state_that_it_would_not_apply(keeper):
    versions, name = VersionStore(keeper.home), f"{keeper.code}:Mine"
    for price in (5, 6):
        keeper.set_price(price)
        versions.deploy("liquidation", versions.copy(name, name))
    assert "needs a running keeper" in await keeper.command("rollback", "--fresh-state")


async def test_code_that_cannot_read_the_current_state_is_refused(keeper):
    versions, name = VersionStore(keeper.home), f"{keeper.code}:Mine"
    keeper.code.write_text(POLICY.replace("view.seed == 77_777", "state"))
    versions.deploy("liquidation", versions.copy(name, name))
    keeper.code.write_text(POLICY.replace("], state", "], state if view.tasks else b'new'"))
    versions.deploy("liquidation", versions.copy(name, name))
    async with keeper.running():
        await keeper.policy.decide(MarketView(200, 0, 0))
        line = ["policy", "rollback", "--home", str(keeper.home)]
        result = await invoke_in_thread(*line)
        assert "replay: exception: AssertionError" in str(result.exception)
        assert await keeper.price() == 5


async def test_the_status_has_the_isolation_that_the_policys_process_reported(keeper):
    expected = discovery.isolation()
    async with keeper.running():
        await keeper.until(isolation=str(expected), isolated=expected.complete)
        keeper.policy.host.isolation = weak = Isolation(seccomp=True)
        keeper.policy.report()
        (row,) = keeper.page.status()["policy_status"]
        (shown,) = keeper.page.sections(0)["policies"]["running"]
    assert not row["isolated"]
    assert "can read this user's files" in policy_text(row)
    assert "not fully isolated" in shown["code"]
    assert str(weak) in [entry.get("isolation") for entry in keeper.logs]
