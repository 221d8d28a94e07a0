"""Complete key generation runs. Each ends with one group key or identifies the faulty member."""

from collections.abc import Sequence

import pytest

from keeper.common.units import Instant
from p2p.frost.aggregate import Signature, aggregate, verify
from p2p.frost.ceremony import MAX_RESTARTS, Ceremony
from p2p.frost.dkg import CeremonyFault
from p2p.frost.keys import KeyShare
from p2p.frost.reshare import ReshareParticipant
from p2p.frost.round1 import generate_nonces, sorted_commitments
from p2p.frost.round2 import SigningPackage, SigningSession, sign
from p2p.frost.suite import SUITES, Identifier
from p2p.frost.transcript import CeremonyMessage, MessageKind, Recovery, pack, pack_package, unpack
from tests.support.signing.ceremony import TIMING, Ceremonies, Wire
from tests.support.signing.keys import seeded


def check_key_works(shares: Sequence[KeyShare]) -> None:
    group = shares[0].group
    assert all(share.group == group for share in shares)
    chosen = shares[-group.min_signers :]
    nonces = [generate_nonces(share, seeded(share.identifier)) for share in chosen]
    package = SigningPackage(b"m" * 32, sorted_commitments([n.commitments for n in nonces]))
    session = SigningSession(group, package)
    signature_shares = [sign(session, share, n) for share, n in zip(chosen, nonces, strict=True)]
    signature = aggregate(session, {share.identifier: share for share in signature_shares})
    assert isinstance(signature, Signature)
    assert verify(group, b"m" * 32, signature)


@pytest.mark.parametrize("name", sorted(SUITES))
@pytest.mark.parametrize(("t", "n"), [(1, 1), (2, 2), (3, 4), (5, 7)])
def test_honest_members_get_one_key(t: int, n: int, name: str) -> None:
    net = Ceremonies(t, n, suite=SUITES[name]).run()
    check_key_works(net.shares())


def test_key_generation_tolerates_lost_and_duplicated_messages() -> None:
    def lossy(
        net: Ceremonies, sender: int, receiver: int, message: CeremonyMessage
    ) -> Sequence[CeremonyMessage]:
        return (message,) * net.chance.choice((0, 1, 1, 2))

    for seed in range(3):
        check_key_works(Ceremonies(3, 4, seed=seed, wire=lossy).run().shares())


def test_every_member_recovers_its_share_from_the_public_record() -> None:
    net = Ceremonies(3, 4).run()
    record = Recovery.decode(net.recovery().encode())
    for seed, share in zip(net.seeds, net.shares(), strict=True):
        recovered = record.recover_share(seed)
        assert recovered.signing_share == share.signing_share
        assert recovered.group == share.group
    outsider = Ceremonies(3, 4, seed=9).seeds[0]
    with pytest.raises(ValueError, match="took no part"):
        record.recover_share(outsider)


def test_a_forged_record_is_refused() -> None:
    net, other = Ceremonies(3, 4).run(), Ceremonies(3, 4, seed=0)
    record, other_record = net.recovery(), None
    other.members = [
        Ceremony(other.terms, seed, random_bytes=seeded(("again", i)), hello_number=1)
        for i, seed in enumerate(other.seeds)
    ]
    other_record = other.run().recovery()
    mixed = Recovery(
        record.terms, record.hellos, other_record.commits, record.deals, record.confirms
    )
    with pytest.raises(ValueError, match="signature"):
        mixed.recover_share(net.seeds[0])
    raw = record.encode()
    for index in range(0, len(raw), 97):
        damaged = raw[:index] + bytes([raw[index] ^ 1]) + raw[index + 1 :]
        with pytest.raises(ValueError):
            Recovery.decode(damaged).recover_share(net.seeds[0])


def test_missing_members_are_blamed() -> None:
    net = Ceremonies(5, 7, down={2, 5}).run()
    for i in set(range(7)) - {2, 5}:
        assert net.outcomes[i].faults == ((2, CeremonyFault.MISSING), (5, CeremonyFault.MISSING))  # type: ignore[union-attr]  # a Completed would fail the test


@pytest.mark.parametrize("kind", [MessageKind.COMMIT, MessageKind.DEAL, MessageKind.CONFIRM])
def test_a_member_that_falls_silent_is_blamed(kind: MessageKind) -> None:
    def wire(
        net: Ceremonies, sender: int, receiver: int, message: CeremonyMessage
    ) -> Sequence[CeremonyMessage]:
        return () if sender == 1 and message.kind >= kind else (message,)

    Ceremonies(3, 4, wire=wire).run().blamed(1, CeremonyFault.MISSING)


def restarting(times: int, after: MessageKind) -> Wire:
    """Restart member 3, up to `times` times, when member 0 sends it a message of kind `after`."""
    lives, next_at = 0, 0.0

    def wire(
        net: Ceremonies, sender: int, receiver: int, message: CeremonyMessage
    ) -> Sequence[CeremonyMessage]:
        nonlocal lives, next_at
        if (sender, receiver, message.kind) == (0, 3, after) and lives < times:
            if net.now < next_at:  # restarts between two ticks count as one
                return ()
            lives, next_at = lives + 1, net.now + 2 * TIMING.resend_s
            draw = seeded(("life", lives))
            net.members[3] = Ceremony(
                net.terms, net.seeds[3], random_bytes=draw, hello_number=lives
            )
            net.perform(3, net.members[3].start(Instant(net.now)))
        return (message,)

    return wire


@pytest.mark.parametrize("after", [MessageKind.HELLO, MessageKind.COMMIT, MessageKind.DEAL])
def test_a_member_that_restarts_rejoins_the_ceremony(after: MessageKind) -> None:
    net = Ceremonies(3, 4, wire=restarting(1, after)).run(25.0)
    check_key_works(net.shares())


def test_a_member_that_restarts_too_often_is_blamed() -> None:
    net = Ceremonies(3, 4, wire=restarting(2 * MAX_RESTARTS, MessageKind.COMMIT)).run()
    net.blamed(3, CeremonyFault.RESTARTED)


def test_thirteen_members_on_an_overloaded_machine_generate_a_key() -> None:
    """Each message takes seconds to compute, and some members stall for longer than a step."""

    class Starved(Ceremonies):
        def post(self, sender: int, receiver: int, message: CeremonyMessage) -> None:
            before = self.now
            self.now += 1.4 * sender if message.kind is not MessageKind.HELLO else 0.0
            super().post(sender, receiver, message)
            self.now = before

    net = Starved(9, 13)
    assert 2 * TIMING.step_s < 1.4 * 12
    assert len(net.run(400.0).shares()) == 13


def test_a_member_with_another_configuration_is_blamed() -> None:
    net = Ceremonies(3, 4, others={3: b"\x02" * 32}).run()
    net.blamed(3, CeremonyFault.WRONG_CONFIG)


def altered(kind: MessageKind, change: object, only_to: int | None = None) -> object:
    """Return a transport on which member 1 signs an altered message in one step."""

    def wire(
        net: Ceremonies, sender: int, receiver: int, message: CeremonyMessage
    ) -> Sequence[CeremonyMessage]:
        if sender != 1 or message.kind is not kind or only_to not in (None, receiver):
            return (message,)
        if forged.get(message.body) is None:
            body = change(net, message.body)  # type: ignore[operator]  # a test's function
            if body is None:
                return ()
            forged[message.body] = net.sign(1, kind, body)
            forged[forged[message.body].body] = forged[message.body]
        net.byzantine_members = {1}
        if only_to is None:
            net.members[1]._messages[kind, 1] = forged[message.body]
        return (forged[message.body],)

    forged: dict[bytes, CeremonyMessage] = {}
    return wire


def flip(at: int) -> object:
    return lambda net, body: body[:at] + bytes([body[at] ^ 1]) + body[at + 1 :]


def raise_threshold(net: Ceremonies, body: bytes) -> bytes:
    points, proof = unpack(body)
    return pack([[*points, points[-1]], proof])


def lower_threshold(net: Ceremonies, body: bytes) -> bytes:
    points, proof = unpack(body)
    return pack([points[:-1], proof])


def rogue_key(net: Ceremonies, body: bytes) -> bytes | None:
    """Wait for another member's commitment, and send a copy of it with that member's proof."""
    commit = net.broadcasts.get((MessageKind.COMMIT, 0))
    return commit.body if commit is not None else None


def other_proof(net: Ceremonies, body: bytes) -> bytes:
    points, proof = unpack(body)
    return pack([points, proof[:-1] + bytes([proof[-1] ^ 1])])


def identity_point(net: Ceremonies, body: bytes) -> bytes:
    points, proof = unpack(body)
    return pack([[points[0], bytes(33), *points[2:]], proof])


@pytest.mark.parametrize(
    ("change", "fault"),
    [
        (raise_threshold, CeremonyFault.WRONG_LENGTH),
        (lower_threshold, CeremonyFault.WRONG_LENGTH),
        (rogue_key, CeremonyFault.BAD_PROOF),
        (other_proof, CeremonyFault.BAD_PROOF),
        (identity_point, CeremonyFault.BAD_MESSAGE),
        (lambda net, body: b"junk", CeremonyFault.BAD_MESSAGE),
        (lambda net, body: b"", CeremonyFault.BAD_MESSAGE),
    ],
)
def test_the_sender_of_a_bad_commitment_is_blamed(change: object, fault: CeremonyFault) -> None:
    net = Ceremonies(3, 4, wire=altered(MessageKind.COMMIT, change))  # type: ignore[arg-type]  # a wire
    net.run().blamed(1, fault)


@pytest.mark.parametrize("only_to", [0, 2])
@pytest.mark.parametrize("kind", [MessageKind.COMMIT, MessageKind.DEAL])
def test_an_equivocating_member_is_blamed_by_all(kind: MessageKind, only_to: int) -> None:
    changes = {MessageKind.COMMIT: other_proof, MessageKind.DEAL: other_box}
    wire = altered(kind, changes[kind], only_to)
    net = Ceremonies(3, 4, wire=wire).run()  # type: ignore[arg-type]  # a wire
    honest = [net.outcomes[i] for i in (0, 2, 3)]
    for outcome in honest:
        named = [member for member, _ in outcome.faults]  # type: ignore[union-attr]  # a Completed would fail the test
        assert named == [1], f"{kind.name} to {only_to}: {honest}"


@pytest.mark.parametrize("only_to", [0, 2])
def test_a_false_confirmation_to_one_member_does_not_split_the_committee(only_to: int) -> None:
    wire = altered(MessageKind.CONFIRM, other_digest, only_to)
    check_key_works(Ceremonies(3, 4, wire=wire).run().shares())  # type: ignore[arg-type]  # a wire


def test_the_sender_of_a_false_confirmation_to_all_is_blamed() -> None:
    net = Ceremonies(3, 4, wire=altered(MessageKind.CONFIRM, other_digest))  # type: ignore[arg-type]  # a wire
    net.run().blamed(1, CeremonyFault.FALSE_CONFIRM)


def other_box(net: Ceremonies, body: bytes) -> bytes:
    fields = unpack(body)
    return pack([box[:-1] + bytes([box[-1] ^ 1]) for box in fields])


def other_digest(net: Ceremonies, body: bytes) -> bytes:
    fields = unpack(body)
    return pack([bytes(32), *fields[1:]])


def box_of_another_share(net: Ceremonies, body: bytes) -> bytes:
    fields = unpack(body)
    return pack([fields[0], fields[2], fields[1], *fields[3:]])


@pytest.mark.parametrize("change", [other_box, box_of_another_share])
def test_a_dealer_of_bad_shares_is_blamed(change: object) -> None:
    net = Ceremonies(3, 4, wire=altered(MessageKind.DEAL, change))  # type: ignore[arg-type]  # a wire
    net.run().blamed(1)


def test_a_dealer_that_does_not_answer_a_complaint_is_blamed() -> None:
    lie = altered(MessageKind.DEAL, other_box)

    def wire(
        net: Ceremonies, sender: int, receiver: int, message: CeremonyMessage
    ) -> Sequence[CeremonyMessage]:
        silent = sender == 1 and message.kind not in (
            MessageKind.HELLO,
            MessageKind.COMMIT,
            MessageKind.DEAL,
        )
        return () if silent else lie(net, sender, receiver, message)  # type: ignore[operator]  # a wire

    Ceremonies(3, 4, wire=wire).run().blamed(1, CeremonyFault.BAD_SHARE)


def test_a_false_accuser_is_blamed() -> None:
    def wire(
        net: Ceremonies, sender: int, receiver: int, message: CeremonyMessage
    ) -> Sequence[CeremonyMessage]:
        if sender == 1 and message.kind is MessageKind.CONFIRM:
            dealt = (net.broadcasts[kind, 2] for kind in (MessageKind.COMMIT, MessageKind.DEAL))
            fields = (part for one in dealt for part in (int(one.kind), one.body, one.signature))
            return (net.sign(1, MessageKind.COMPLAINT, pack([2, *fields])),)
        return (message,)

    Ceremonies(3, 4, wire=wire).run().blamed(1, CeremonyFault.FALSE_COMPLAINT)


def test_a_member_that_presents_forged_evidence_is_blamed() -> None:
    def wire(
        net: Ceremonies, sender: int, receiver: int, message: CeremonyMessage
    ) -> Sequence[CeremonyMessage]:
        if sender == 1 and message.kind is MessageKind.CONFIRM:
            shown = net.broadcasts[MessageKind.COMMIT, 2]
            body = pack([2, 1, raise_threshold(net, shown.body), shown.signature])
            return (net.sign(1, MessageKind.EXPOSE, body),)
        return (message,)

    Ceremonies(3, 4, wire=wire).run().blamed(1, CeremonyFault.BAD_MESSAGE)


@pytest.mark.parametrize(
    "kind", [MessageKind.HELLO, MessageKind.COMMIT, MessageKind.DEAL, MessageKind.CONFIRM]
)
@pytest.mark.slow
def test_a_flipped_byte_in_a_signed_body_blames_only_its_author(
    kind: MessageKind,
) -> None:
    size = {
        MessageKind.HELLO: 69,
        MessageKind.COMMIT: 174,
        MessageKind.DEAL: 329,
        MessageKind.CONFIRM: 137,
    }[kind]
    for at in range(0, size, 11):
        net = Ceremonies(3, 4, wire=altered(kind, flip(at)))  # type: ignore[arg-type]  # a wire
        net.run(60.0)
        # A Hello ends with a 32-byte nonce, and every nonce is valid.
        in_nonce = kind is MessageKind.HELLO and at >= size - 32
        for i in (0, 2, 3):
            blamed = [member for member, _ in getattr(net.outcomes[i], "faults", ())]
            assert blamed == ([] if in_nonce else [1]), f"{kind.name} byte {at}"


def test_a_message_not_signed_by_its_sender_is_ignored() -> None:
    net = Ceremonies(3, 4)
    for at, member in enumerate(net.members):
        net.perform(at, member.start(Instant(0.0)))
    hello = net.broadcasts[MessageKind.HELLO, 2]
    assert net.members[0].receive(1, hello) == ()
    assert net.members[0].receive(7, hello) == ()
    assert 1 in net.members[0].missing


# ---- resharing: new shares of the existing key


def old_shares() -> list[KeyShare]:
    return Ceremonies(3, 4, seed=5).run().shares()


@pytest.mark.parametrize("dealers", [(0, 1, 2), (0, 1, 2, 3), (0, 2, 3)])
def test_a_reshare_keeps_the_key_and_gives_every_member_a_new_share(
    dealers: tuple[int, ...],
) -> None:
    old = old_shares()
    net = Ceremonies(3, 4, seed=6, old=old, dealers=dealers).run()
    new = net.shares()
    check_key_works(new)
    assert new[0].group.verifying_key == old[0].group.verifying_key
    for before, after in zip(old, new, strict=True):
        assert before.signing_share != after.signing_share
        with pytest.raises(ValueError, match="does not belong"):
            KeyShare(before.identifier, before.signing_share, after.group)
    record = Recovery.decode(net.recovery().encode())
    for seed, share in zip(net.seeds, new, strict=True):
        assert record.recover_share(seed).signing_share == share.signing_share


def test_a_reshare_to_a_larger_committee() -> None:
    old = old_shares()
    net = Ceremonies(5, 7, seed=6, old=old, dealers=(0, 1, 3)).run()
    new = net.shares()
    check_key_works(new)
    assert new[6].group.min_signers == 5
    assert new[6].group.verifying_key == old[0].group.verifying_key


@pytest.mark.parametrize(
    ("kind", "change"),
    [
        (MessageKind.COMMIT, other_proof),
        (MessageKind.COMMIT, raise_threshold),
        (MessageKind.COMMIT, rogue_key),
        (MessageKind.DEAL, other_box),
        (MessageKind.DEAL, box_of_another_share),
    ],
)
def test_a_byzantine_dealer_of_a_reshare_is_blamed(kind: MessageKind, change: object) -> None:
    wire = altered(kind, change)
    net = Ceremonies(3, 4, seed=6, old=old_shares(), dealers=(0, 1, 2), wire=wire)  # type: ignore[arg-type]  # a wire
    net.run().blamed(1)


def test_a_dealer_that_reshares_the_wrong_share_is_blamed() -> None:
    """A member that deals a share it does not hold cannot match its old verifying share."""
    old = old_shares()
    strange = Ceremonies(3, 4, seed=7).run().shares()

    def wrong_commit(net: Ceremonies, _: bytes) -> bytes:
        me, terms = Identifier(2), net.terms
        dealers, members = terms.identifiers[:3], terms.identifiers
        dealer = ReshareParticipant(
            strange[1].group, strange[1], me, dealers, members, 3, seeded("dealer"), net.session
        )
        return pack_package(dealer.round1())

    wire = altered(MessageKind.COMMIT, wrong_commit)
    net = Ceremonies(3, 4, seed=6, old=old, dealers=(0, 1, 2), wire=wire)  # type: ignore[arg-type]  # a wire
    net.run().blamed(1, CeremonyFault.BAD_PROOF)


def test_a_silent_dealer_of_a_reshare_is_blamed() -> None:
    net = Ceremonies(3, 4, seed=6, old=old_shares(), dealers=(0, 1, 2), down={1})
    net.run().blamed(1, CeremonyFault.MISSING)


def test_too_few_dealers_are_refused() -> None:
    for dealers in ((0, 1), (0, 1, 9), (1, 0, 2), (0, 0, 1)):
        with pytest.raises(ValueError, match="deal"):
            Ceremonies(3, 4, seed=6, old=old_shares(), dealers=dealers)
    with pytest.raises(ValueError, match="indices of the old"):
        Ceremonies(3, 4, dealers=(0, 1, 2))
