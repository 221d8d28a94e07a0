"""The computed limits and schedules against the real Vault and Breaker of every version."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from eth_abi.abi import encode

from keeper.common.units import symbol
from keeper.contracts import artifact, leaves
from keeper.contracts.releases import CURRENT_VERSION
from keeper.flows.vault_limits import limits_from
from keeper.margin.withdrawal_limits import (
    PaidPart,
    VaultLimits,
    largest_payment,
    next_part,
    payable_at,
    schedule,
)
from keeper.settings.network import Token
from keeper.settings.waits import Waits
from tests.support.chains.breaker_votes import govern
from tests.support.contracts import (
    BREAKER_STEPS,
    HAND_OVER,
    NEVER,
    USD,
    ZERO,
    ContractEnv,
    Reverted,
    account_id,
    fund,
)
from tests.support.releases.released_contracts import creation_data, released_creation

HOUR_S, QUEUE_S = 3_600, 7_200
WAITS = Waits(960, 1_440, counts_reports=True)
pytestmark = pytest.mark.parametrize("version", range(1, CURRENT_VERSION + 1))


class LimitedVault:
    """A vault under the default limits. It is also the endpoint from which they are read."""

    name = "the test's chain"

    def __init__(self, env: ContractEnv, version: int, hourly: int = 10**7 * USD) -> None:
        self.env, self.version, self.token = env, version, env.at["DevToken"]
        self.scope = self.token.rjust(32, b"\0")
        arguments = [
            ("address", env.at["Snapshots"]),
            ("uint64", QUEUE_S),
            ("uint64", 200),
            *[("uint64", HAND_OVER)] * (version > 1),
            ("(address,uint256)[]", [(self.token, hourly)]),
            ("address[]", []),
            *[("address", ZERO)] * (version > 3),
        ]
        self._deploy("Vault", *zip(*arguments, strict=True))
        code = creation_data(
            "Breaker", version, env.at["Snapshots"], env.actor("governor"), *BREAKER_STEPS
        )
        env.deploy_compiled("Breaker", {"bytecode": code.hex(), "abi": artifact("Breaker").abi})
        env.call("Vault", "bind", env.at["Breaker"], sender="deployer")
        self.govern("set_guard", env.at["Vault"], True)
        self.govern("set_lane", self.scope, False, 10**6 * USD, 1_000 * USD)
        self.govern("set_outflow", self.scope, HOUR_S, 700_000, 100_000 * USD, 0)

    def _deploy(self, name: str, types: Any, values: Any) -> None:
        current = artifact(name)
        is_current = self.version == CURRENT_VERSION
        code = current.bytecode if is_current else released_creation(name, self.version)
        compiled = {"bytecode": code.hex(), "abi": current.abi}
        self.env.deploy_compiled(name, compiled, encode(types, values))

    def govern(self, function: str, *args: object) -> None:
        if self.version == CURRENT_VERSION:
            govern(self.env, function, *args)
        else:
            self.env.call("Breaker", function, *args, sender="governor")

    async def call(self, method: str, params: Any) -> Any:
        if method == "eth_getBlockByNumber":
            return {"timestamp": hex(self.env.now)}
        to, data = (bytes.fromhex(params[0][key][2:]) for key in ("to", "data"))
        return "0x" + self.env.send(to, data, self.env.actor("anyone"))[0].hex()

    def limits(self) -> VaultLimits:
        spec: Any = SimpleNamespace(contracts=SimpleNamespace(counts_seconds=self.version > 1))
        chain: Any = SimpleNamespace(vault=self.env.at["Vault"], finality_depth=WAITS.final_s)
        token = Token(symbol("USDC"), self.token, 6)
        return trio.run(limits_from, self, spec, chain, token, WAITS)

    def pay(self, owner: str, amount: int) -> bytes | None:
        """Request and release an amount, and return its leaf if the vault has queued it."""
        env, to = self.env, self.env.actor("payee")
        account = account_id(env.actor(owner))
        env.call("Vault", "request_withdraw", 0, self.token, amount, to, sender=owner)
        nonce = env.call("Vault", "request_nonce", account).value
        fields = account, self.token, amount, to, nonce, NEVER
        leaf = leaves.RELEASE_LEAF.leaf(*env.place("Vault"), *fields)
        receipt = env.call("Vault", "release", *env.proven(leaf), *fields)
        return leaf if env.events(receipt, "Vault", "Queued") else None

    def refuses(self, owner: str, amount: int) -> bool:
        with self.env.anchor():
            try:
                self.pay(owner, amount)
            except Reverted as error:
                return str(error).startswith("breaker:")
        return False

    def paid(self) -> int:
        return int(self.env.call("DevToken", "balanceOf", self.env.actor("payee")).value)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("held", "age_s", "largest"),
    [
        (1_280_000 * USD, HOUR_S, 384_000 * USD),
        (100_000 * USD + 1, HOUR_S, 30_000 * USD),
        (100_000 * USD - 1, HOUR_S, 100_000 * USD - 1),
        (5_000_000 * USD, HOUR_S, 1_000_000 * USD),
        (500_000 * USD, HOUR_S - 1, 500_000 * USD),
    ],
)
def test_the_largest_payment_is_exact(env, version, held, age_s, largest):
    vault = LimitedVault(env, version)
    fund(env, "lender", held)
    env.mine(age_s)
    assert largest_payment(vault.limits(), 0) == largest
    assert largest == held or vault.refuses("lender", largest + 1)
    vault.pay("lender", largest)
    assert vault.paid() == largest


def test_a_young_vaults_window_does_not_count_if_it_ends_before_the_release(env, version):
    vault = LimitedVault(env, version)
    fund(env, "lender", 500_000 * USD)
    env.mine(HOUR_S - 600)
    assert largest_payment(vault.limits(), WAITS.decision_s) == 150_000 * USD


@pytest.mark.slow
@pytest.mark.parametrize(("held", "first"), [(10**6 * USD, 250_000 * USD), (10**7 * USD, 10**12)])
def test_a_waiting_payment_passes_at_the_computed_second(env, version, held, first):
    vault = LimitedVault(env, version)
    fund(env, "lender", held)
    env.mine(HOUR_S)
    vault.pay("lender", first)
    env.mine(payable_at(vault.limits(), 200_000 * USD, 0) - env.now - 1)
    assert vault.refuses("lender", 200_000 * USD)
    env.mine(1)
    assert not vault.refuses("lender", 200_000 * USD)


@pytest.mark.parametrize(
    ("held", "hourly"), [(3 * 10**6, 10**7), (9 * 10**6, 10**7), (500_000, 100_000)]
)
@pytest.mark.slow
def test_every_part_is_paid_as_scheduled_and_leaves_its_tenth(env, version, held, hourly):
    vault = LimitedVault(env, version, hourly * USD)
    fund(env, "lender", held * USD)
    fund(env, "trader", 20_000 * USD)
    env.mine(24 * HOUR_S)
    planned, paid = schedule(vault.limits(), held * USD), list[PaidPart]()
    for expected in planned:
        wanted = held * USD - vault.paid()
        assert next_part(vault.limits(), wanted, paid) == expected
        env.mine(expected.request_at - env.now + WAITS.decision_s)
        leaf = vault.pay("lender", expected.amount)
        assert (leaf is None) == (env.now == expected.paid_at)
        if leaf:
            if version > 1:
                env.mine(QUEUE_S // 2 + WAITS.decision_s)
                env.call("Vault", "finish", leaf)
            env.mine(expected.paid_at - env.now)
            env.call("Vault", "finish", leaf)
        paid.append(PaidPart(expected.amount, env.now))
        tenth = vault.limits().outflow.before * 3 // 100
        assert not vault.refuses("trader", min(20_000 * USD, tenth))
    assert vault.paid() == held * USD


@pytest.mark.slow
def test_a_pause_is_read_and_an_unguarded_vault_has_no_limit(env, version):
    vault = LimitedVault(env, version)
    vault.govern("pause", bytes(32))
    limits = vault.limits()
    assert limits.is_stopped
    vault.govern("announce", env.call("Breaker", "guard_change", env.at["Vault"], False).value)
    env.mine(BREAKER_STEPS[1])
    vault.govern("set_guard", env.at["Vault"], False)
    assert vault.limits() == replace(limits, now=env.now, lane=None, outflow=None)
    assert largest_payment(vault.limits(), 0) is None
