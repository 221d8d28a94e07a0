"""Changes of privileged addresses are logged as events."""

from tests.support.contracts import BREAKER_STEPS, World


def test_binding_a_breaker_and_changing_the_governor_emit_events(world: World) -> None:
    governor, next_one = world.actor("governor"), world.actor("next")
    world.deploy("Breaker", world.at["Snapshots"], governor, 100, *BREAKER_STEPS)
    for name in ("Vault", "Perps"):
        bound = world.call(name, "bind", world.at["Breaker"], sender="deployer")
        (event,) = world.events(bound, name, "Bound")
        assert bytes.fromhex(event["breaker"][2:]) == world.at["Breaker"]
    named = world.call("Breaker", "hand_over", next_one, sender="governor")
    (event,) = world.events(named, "Breaker", "GovernorNamed")
    assert bytes.fromhex(event["next"][2:]) == next_one
    accepted = world.call("Breaker", "accept", sender="next")
    (event,) = world.events(accepted, "Breaker", "Governed")
    assert bytes.fromhex(event["governor"][2:]) == next_one
