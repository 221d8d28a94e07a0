"""Resharing keeps the key, invalidates old shares, and identifies faulty dealers."""

from collections.abc import Mapping, Sequence

import pytest

from p2p.frost import reshare
from p2p.frost.aggregate import Culprits, Signature, aggregate, verify
from p2p.frost.dkg import Blame, CeremonyFault
from p2p.frost.keys import GroupKey, KeyShare
from p2p.frost.round1 import generate_nonces, sorted_commitments
from p2p.frost.round2 import SigningPackage, SigningSession, sign
from p2p.frost.secret import Secret
from p2p.frost.suite import SUITES, TAPROOT_SUITE, Identifier, Suite
from tests.support.signing.keys import deal, seeded

ids = [Identifier(i) for i in range(1, 8)]


def signed(shares: Sequence[KeyShare], group: GroupKey) -> Signature | Culprits:
    nonces = [generate_nonces(share, seeded(share.identifier)) for share in shares]
    package = SigningPackage(b"m" * 32, sorted_commitments([n.commitments for n in nonces]))
    session = SigningSession(group, package)
    return aggregate(
        session,
        {s.identifier: sign(session, s, n) for s, n in zip(shares, nonces, strict=True)},
    )


def check_signs(shares: Sequence[KeyShare], group: GroupKey) -> None:
    signature = signed(shares, group)
    assert isinstance(signature, Signature)
    assert verify(group, b"m" * 32, signature)


def reshared(
    t: int, n: int, new_t: int, new_n: int, suite: Suite = TAPROOT_SUITE, dealers: int | None = None
) -> tuple[GroupKey, Mapping[Identifier, KeyShare], dict[Identifier, KeyShare]]:
    group, shares = deal(t, n, suite)
    chosen, receivers = ids[: dealers or t], ids[:new_n]
    dealings = {i: reshare.reshare(shares[i], chosen, receivers, new_t, seeded(i)) for i in chosen}
    new_shares: dict[Identifier, KeyShare] = {}
    for j in receivers:
        result = reshare.accept_reshare(
            group,
            j,
            receivers,
            new_t,
            {i: dealing.commitment for i, dealing in dealings.items()},
            {i: dealing.shares[j] for i, dealing in dealings.items()},
        )
        assert isinstance(result, KeyShare)
        new_shares[j] = result
    return group, shares, new_shares


@pytest.mark.parametrize("name", sorted(SUITES))
@pytest.mark.parametrize(
    ("t", "n", "new_t", "new_n"), [(3, 4, 5, 7), (5, 7, 3, 4), (3, 4, 3, 4), (2, 3, 1, 2)]
)
def test_reshare_keeps_the_key(t: int, n: int, new_t: int, new_n: int, name: str) -> None:
    group, _, new_shares = reshared(t, n, new_t, new_n, SUITES[name])
    new = new_shares[Identifier(1)].group
    assert new.verifying_key == group.verifying_key
    assert (new.min_signers, new.max_signers) == (new_t, new_n)
    assert all(share.group == new for share in new_shares.values())
    check_signs(list(new_shares.values())[-new_t:], new)


def test_old_and_new_shares_do_not_mix() -> None:
    group, shares, new_shares = reshared(3, 4, 3, 4)
    new = new_shares[Identifier(1)].group
    with pytest.raises(ValueError, match="does not belong"):
        KeyShare(Identifier(1), shares[Identifier(1)].signing_share, new)
    assert shares[Identifier(1)].signing_share != new_shares[Identifier(1)].signing_share
    result = signed([shares[ids[0]], new_shares[ids[1]], new_shares[ids[2]]], new)
    assert result == Culprits((Identifier(1),))
    assert group.verifying_key == new.verifying_key


def test_a_cheating_dealer_of_a_reshare_is_blamed() -> None:
    group, shares = deal(3, 4)
    chosen, receivers = ids[:3], ids[:4]
    dealings = {i: reshare.reshare(shares[i], chosen, receivers, 3, seeded(i)) for i in chosen}
    commitments = {i: dealing.commitment for i, dealing in dealings.items()}
    received = {i: dealing.shares[ids[0]] for i, dealing in dealings.items()}

    def accept(
        points: Mapping[Identifier, Sequence[object]], secrets: Mapping[Identifier, Secret]
    ) -> KeyShare | Blame:
        return reshare.accept_reshare(group, ids[0], receivers, 3, points, secrets)  # type: ignore[arg-type]  # lies

    other = reshare.reshare(shares[ids[3]], [ids[0], ids[1], ids[3]], receivers, 3, seeded(9))
    lie = {**commitments, ids[1]: other.commitment}
    assert accept(lie, received) == Blame(((ids[1], CeremonyFault.BAD_PROOF),))
    longer = {**commitments, ids[1]: (*commitments[ids[1]], commitments[ids[1]][0])}
    assert accept(longer, received) == Blame(((ids[1], CeremonyFault.WRONG_LENGTH),))
    swapped = {**received, ids[2]: received[ids[1]]}
    assert accept(commitments, swapped) == Blame(((ids[2], CeremonyFault.BAD_SHARE),))
    absent = {i: secret for i, secret in received.items() if i != ids[1]}
    assert accept(commitments, absent) == Blame(((ids[1], CeremonyFault.MISSING),))
    with pytest.raises(ValueError, match="quorum of the old"):
        accept({ids[0]: commitments[ids[0]]}, received)
