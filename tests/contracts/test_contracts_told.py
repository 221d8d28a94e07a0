"""Whoever is given a power, or money of everybody, is told in an event."""

from tests.support.contracts import BREAKER_STEPS, World


def test_who_is_bound_governs_and_is_swept_to_is_told(world: World) -> None:
    governor, next_one = world.actor("governor"), world.actor("next")
    world.deploy("Breaker", world.at["Snapshots"], governor, 100, *BREAKER_STEPS)
    for name in ("Vault", "Perps"):
        bound = world.call(name, "bind", world.at["Breaker"], sender="deployer")
        (told,) = world.events(bound, name, "Bound")
        assert bytes.fromhex(told["breaker"][2:]) == world.at["Breaker"]
    named = world.call("Breaker", "hand_over", next_one, sender="governor")
    (told,) = world.events(named, "Breaker", "GovernorNamed")
    assert bytes.fromhex(told["next"][2:]) == next_one
    accepted = world.call("Breaker", "accept", sender="next")
    (told,) = world.events(accepted, "Breaker", "Governed")
    assert bytes.fromhex(told["governor"][2:]) == next_one
