"""Members of the Zcash Foundation's FROST crates and ours generate keys and sign together."""

import random
from collections import Counter
from collections.abc import Iterator
from contextlib import closing

import coincurve
import pytest

from keeper.chain.bitcoin.vault import tap_tweak
from p2p.frost.suite import SECP256K1, TAPROOT_SUITE, Suite
from p2p.frost.tweak import tweaked_key
from tests.support.peers.built_peer import MissingTool
from tests.support.signing.keys import deal
from tests.support.signing.rust import Json, Members, OwnMembers, RustMembers, name

pytestmark = pytest.mark.long

Sides = tuple[Members, Members]
Committee = dict[str, Members]
"""The implementation that plays each member."""
SIZES = (2, 2), (2, 3), (3, 4), (5, 7)
LARGE_SIZES = (11, 16), (21, 31)


@pytest.fixture(params=[TAPROOT_SUITE, SECP256K1], ids=lambda suite: suite.name)
def suite(request: pytest.FixtureRequest) -> Suite:
    return request.param


@pytest.fixture
def sides(suite: Suite) -> Iterator[Sides]:
    try:
        rust = RustMembers(suite)
    except MissingTool as error:
        pytest.skip(str(error))
    with closing(rust):
        yield OwnMembers(suite), rust


def mixed(sides: Sides, numbers: list[int], rng: random.Random) -> Committee:
    """Assign members to implementations at random, but at least one to each."""
    players = [*sides, *rng.choices(sides, k=len(numbers) - 2)]
    rng.shuffle(players)
    return {name(number): player for number, player in zip(sorted(numbers), players, strict=True)}


def signed(signers: Committee, **order: str) -> Json:
    """Run both rounds, and return the order to aggregate."""
    commitments = {i: side.ask("commit", member=i)["commitments"] for i, side in signers.items()}
    package = {"commitments": commitments, **order}
    shares = {i: side.ask("sign", member=i, **package)["share"] for i, side in signers.items()}
    return {"shares": shares, **package}


def signature_of(sides: Sides, order: Json) -> bytes:
    """Return the signature that both sides aggregate; each verifies it before it answers."""
    own, rust = (side.ask("aggregate", **order) for side in sides)
    assert "signature" in own, (own, order)
    assert rust.get("signature") == own["signature"], (rust, order)
    return bytes.fromhex(own["signature"])


def dealt_signers(suite: Suite, sides: Sides, size: tuple[int, int], seed: int):
    """Deal a key to both sides, and return it with at least as many signers as it needs."""
    rng = random.Random(seed)
    least, members = size
    numbers = sorted(rng.sample(range(1, 2**16 if seed % 2 else members + 1), members))
    group, keys = deal(least, members, suite, seed, identifiers=numbers)
    for side in sides:
        side.load(keys.values())
    return group, mixed(sides, rng.sample(numbers, rng.randint(least, members)), rng)


def nonce_parity(sides: Sides, order: Json) -> int:
    return sides[0].ask("aggregate", **order)["nonce_parity"]


def test_mixed_signers_make_one_signature_with_every_parity(suite: Suite, sides: Sides) -> None:
    parities = Counter()
    for seed, size in enumerate(SIZES * 50 + LARGE_SIZES):
        group, signers = dealt_signers(suite, sides, size, seed)
        message = random.Random(seed).randbytes((0, 1, 32, 32, 77)[seed % 5])
        order = signed(signers, message=message.hex())
        signature = signature_of(sides, order)
        if suite.even_y:
            assert coincurve.PublicKeyXOnly(group.x_only).verify(signature, message), order
        parities[group.verifying_key.raw[0], nonce_parity(sides, order)] += 1
    assert len(parities) == 4, parities


@pytest.mark.parametrize("suite", [TAPROOT_SUITE], ids=["taproot"])
def test_mixed_signers_sign_under_a_taproot_tweak(suite: Suite, sides: Sides) -> None:
    parities = Counter()
    for seed, size in enumerate(SIZES * 50):
        group, signers = dealt_signers(suite, sides, size, seed)
        rng = random.Random(seed)
        message, root = rng.randbytes(32), rng.randbytes(32 if seed % 5 else 0)
        order = signed(signers, message=message.hex(), root=root.hex())
        output = tweaked_key(suite, group.verifying_key, [tap_tweak(group.x_only, root)]).raw
        assert coincurve.PublicKeyXOnly(output[1:]).verify(signature_of(sides, order), message)
        parities[group.verifying_key.raw[0], output[0], nonce_parity(sides, order)] += 1
    assert len(parities) == 8, parities


def plus_one(scalar: str) -> str:
    return f"{int(scalar, 16) + 1:0{len(scalar)}x}"


def test_both_sides_blame_the_same_bad_shares(suite: Suite, sides: Sides) -> None:
    for seed, size in enumerate(SIZES * 15):
        _, signers = dealt_signers(suite, sides, size, seed)
        order = signed(signers, message="07" * 32)
        bad = sorted(random.Random(seed).sample(sorted(signers), 1 + seed % 3 // 2))
        order["shares"] |= {i: plus_one(order["shares"][i]) for i in bad}
        assert [side.ask("aggregate", **order).get("culprits") for side in sides] == [bad, bad]


def without(member: str, values: Json) -> Json:
    return {i: value for i, value in values.items() if i != member}


def part1(committee: Committee, least: int) -> Json:
    order = {"min": least, "max": len(committee), "members": list(committee)}
    return {i: side.ask("part1", member=i, **order) for i, side in committee.items()}


def part2(committee: Committee, packages: Json) -> Json:
    return {
        i: side.ask("part2", member=i, packages=without(i, packages))
        for i, side in committee.items()
    }


def part3(committee: Committee, packages: Json, dealt: Json) -> Json:
    answers = {}
    for i, side in committee.items():
        shares = {dealer: answer["shares"][i] for dealer, answer in without(i, dealt).items()}
        answers[i] = side.ask("part3", member=i, packages=without(i, packages), shares=shares)
    return answers


def test_a_mixed_key_generation_gives_one_key_that_signs(sides: Sides) -> None:
    for seed, (least, members) in enumerate(SIZES * 8 + LARGE_SIZES[:1]):
        rng = random.Random(seed)
        committee = mixed(sides, list(range(1, members + 1)), rng)
        packages = part1(committee, least)
        answers = part3(committee, packages, part2(committee, packages))
        keys = [(answer["key"], answer["verifying"]) for answer in answers.values()]
        assert keys == keys[:1] * members, packages
        signers = dict(rng.sample(list(committee.items()), least))
        signature_of(sides, signed(signers, message="07" * 32))


def test_both_sides_blame_the_same_dealer(sides: Sides) -> None:
    committee = {name(number): sides[number % 2] for number in range(1, 5)}
    for dealer in committee:
        packages = part1(committee, 3)
        packages[dealer]["proof"] = plus_one(packages[dealer]["proof"])
        answers = without(dealer, part2(committee, packages))
        assert [answer.get("culprits") for answer in answers.values()] == [[dealer]] * 3

        packages = part1(committee, 3)
        dealt = part2(committee, packages)
        dealt[dealer]["shares"] = {i: plus_one(s) for i, s in dealt[dealer]["shares"].items()}
        answers = without(dealer, part3(committee, packages, dealt))
        assert [answer.get("culprits") for answer in answers.values()] == [[dealer]] * 3
