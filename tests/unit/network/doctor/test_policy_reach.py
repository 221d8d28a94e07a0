"""`doctor` fails for a live policy that can never act, and `bridge add` asks about trust."""

from types import SimpleNamespace

import pytest

from keeper.bridges.settings import bridges_of
from keeper.cli.bridge.trust import settle_trust, trust_advice
from keeper.network.doctor.policy_reach import check_reach
from keeper.network.runners.hedging.reader import NO_VENUE
from keeper.node.doctor.finding import Grade
from keeper.settings import config, template
from keeper.settings.editing import change_settings
from tests.support.bridges.warp_chains import ENDS, HOME, WarpEnv

NETWORK = WarpEnv().network
KEYS = SimpleNamespace(address=b"\x0c" * 20)
CONTRACTS = dict.fromkeys(("messenger", "transmitter"), "0x" + "44" * 20)
CCTP = {
    "kind": "cctp",
    "asset": "USDC",
    "fee_ppm": 1_400,
    "p95_s": 30,
    "service": "http://127.0.0.1:1",
    "chains": {
        str(chain): {
            "domain": domain,
            "token": "0x" + NETWORK.chain(chain).tokens[0].address.hex(),
            **CONTRACTS,
        }
        for domain, chain in enumerate(ENDS)
    },
}
ROUTING = {
    "policies": {"routing": "routing", "protection": "protection"},
    "bridges": {"usdc_cctp": CCTP},
}
TRUSTED = {"policy": {"routing": {"max_security": 3}}}


def settings_of(home, change, mode="live"):
    text = template.render(
        mode=mode, password_file="", p2p_port=0, bootstrap=(), http_port=1,
        endpoints={HOME: ("http://127.0.0.1:1",)},
    )  # fmt: skip
    (home / "keeper.toml").write_text(text)
    return change_settings(home, change)


def failures(settings, status=None, network=NETWORK):
    findings = check_reach(settings, network, KEYS, status)
    return " ".join(finding.message for finding in findings if finding.grade is Grade.FAILURE)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "text"),
    [
        (ROUTING, "usdc_cctp needs max_security = 3 in [policy.routing]"),
        ({"policies": {"routing": "routing"}}, "has no bridge"),
        (ROUTING | TRUSTED | {"policies": {"routing": "routing"}}, "no live filling or protection"),
        (ROUTING | TRUSTED | {"routing": {"deadline_s": 20}}, "needs deadline_s = 30"),
        ({"policies": {"deleverage": "deleverage"}}, "names none of this keeper's accounts"),
    ],
)
def test_a_live_policy_that_can_never_act_is_a_failure(tmp_path, change, text):
    assert text in failures(settings_of(tmp_path, change))
    assert not failures(settings_of(tmp_path, change, mode="shadow"))


@pytest.mark.slow
def test_policies_that_can_act_pass(tmp_path):
    policy = tmp_path / "mine.py"
    policy.write_text(
        "from policies.api import RoutingPolicy\n"
        "class Mine(RoutingPolicy):\n    max_security = 3\n    def targets(self, view): return {}\n"
    )
    own = {"deleverage": {"accounts": [NETWORK.account(KEYS.address, 1).hex()]}}
    policies = {"routing": f"{policy}:Mine", "protection": "protection", "deleverage": "deleverage"}
    assert not failures(settings_of(tmp_path, ROUTING | {"policies": policies, "policy": own}))


def test_a_hedging_policy_without_a_venue_is_a_failure(tmp_path):
    settings = settings_of(tmp_path, {"policies": {"hedging": "hedging"}})
    network = SimpleNamespace(contracts=SimpleNamespace(takes_orders=True))
    paused = {"hedging": {"warnings": [f"hedging is paused: {NO_VENUE}"]}}
    assert "can use no venue" in failures(settings, paused, network)
    assert not failures(settings, {"hedging": {"warnings": []}}, network)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("is_terminal", "answer", "lacks"), [(False, True, 3), (True, False, 3), (True, True, None)]
)
def test_only_the_operators_yes_raises_max_security(
    tmp_path, monkeypatch, is_terminal, answer, lacks
):
    monkeypatch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: is_terminal))
    monkeypatch.setattr("typer.confirm", lambda _: answer)
    settings = settings_of(tmp_path, ROUTING)
    (bridge,) = bridges_of(settings.bridges, NETWORK.id, "keeper.toml")
    assert settle_trust(settings, bridge, may_ask=True) == lacks
    assert bool(failures(config.load(tmp_path))) == bool(lacks)
    assert "set max_security = 3 in [policy.routing]" in trust_advice(settings, bridge)
