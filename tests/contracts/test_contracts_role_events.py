"""Changes of privileged addresses are logged as events."""

from tests.support.contracts import BREAKER_STEPS, ContractEnv


def test_binding_a_breaker_and_changing_the_governor_emit_events(env: ContractEnv) -> None:
    governor, next_one = env.actor("governor"), env.actor("next")
    env.deploy("Breaker", env.at["Snapshots"], governor, *BREAKER_STEPS)
    for name in ("Vault", "Perps"):
        bound = env.call(name, "bind", env.at["Breaker"], sender="deployer")
        (event,) = env.events(bound, name, "Bound")
        assert bytes.fromhex(event["breaker"][2:]) == env.at["Breaker"]
    named = env.call("Breaker", "hand_over", next_one, sender="governor")
    (event,) = env.events(named, "Breaker", "GovernorNamed")
    assert bytes.fromhex(event["next"][2:]) == next_one
    accepted = env.call("Breaker", "accept", sender="next")
    (event,) = env.events(accepted, "Breaker", "Governed")
    assert bytes.fromhex(event["governor"][2:]) == next_one
