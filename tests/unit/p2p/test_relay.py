"""Envelopes cannot be altered or replayed, and relays are chosen by their reports."""

import pytest

from p2p import relay
from p2p.identity import peer_id_of
from p2p.relay import Relay, open_envelope, pack_connections

SEEDS = [bytes([number]) * 32 for number in range(1, 7)]
A, B, *OTHERS = map(peer_id_of, SEEDS)
NOW = 10**18


def test_an_envelope_is_accepted_once_and_only_while_it_is_recent():
    origin, target = Relay(SEEDS[0], A), Relay(SEEDS[1], B)
    first, second, third = (open_envelope(origin.wrap(B, b"vote", NOW)) for _ in range(3))
    assert (first.origin, first.target, first.frame) == (A, B, b"vote")
    assert [target.is_new(envelope, NOW) for envelope in (second, first, first)] == [
        True,
        True,
        False,
    ]
    assert not target.is_new(third, NOW + 2 * relay.MAX_AGE_NS)


def test_every_changed_or_missing_byte_is_detected():
    raw = Relay(SEEDS[0], A).wrap(B, b"vote", NOW)
    for at in range(len(raw)):
        for wrong in (raw[:at], raw[:at] + bytes([raw[at] ^ 1]) + raw[at + 1 :]):
            with pytest.raises(ValueError, match="not signed"):
                open_envelope(wrong)


def test_f_plus_one_members_that_report_the_target_are_the_relays():
    origin = Relay(SEEDS[0], A)
    origin.on_report(OTHERS[0], pack_connections([A]))
    for peer in OTHERS[1:]:
        origin.on_report(peer, pack_connections([A, B]))
    assert origin.routes(B, OTHERS, members=6) == OTHERS[1:3]
    assert origin.lacks_connection(OTHERS[0], B)
    origin.disconnected(OTHERS[0])
    assert not origin.lacks_connection(OTHERS[0], B)


def test_forwarding_is_rate_limited():
    envelope, member = open_envelope(Relay(SEEDS[0], A).wrap(B, b"x", NOW)), Relay(SEEDS[2], A)
    assert sum(member.may_forward(envelope, 1.0) for _ in range(500)) == relay.PAIR_FRAMES_PER_S
