"""A member compares its share with the other members', and takes that of a later ceremony."""

from dataclasses import replace

import pytest
import trio

from keeper.network.epoch.share_check import INVALID_FOR_S, ShareCheck
from tests.support.signing.committee_keys import KeyedCommittee


@pytest.fixture
def net():
    return KeyedCommittee()


def check_of(net, generated):
    return ShareCheck(net.committee, net.keys, net, *generated[0])


async def compare(check, seconds=20):
    """Return the later share that the check finds, or None."""
    found = []
    with trio.move_on_after(seconds):
        await check.run(found.append)
    return found[0][0] if found else None


@pytest.mark.slow
@pytest.mark.parametrize(("own", "peers"), [(0, 1), (0, 2), (1, 2), (1, 3), (3, 1), (2, 1), (1, 0)])
async def test_the_later_ceremony_counts(net, autojump_clock, own, peers):
    ceremonies = [net.ceremony()]
    for _ in range(max(own, peers)):
        ceremonies.append(net.ceremony(ceremonies[-1]))
    net.link(2, ceremonies[peers])
    check = check_of(net, ceremonies[own])
    assert await compare(check) == (ceremonies[peers][0][0] if peers > own else None)
    assert list(check.unable_to_sign()) == [2] * (peers < own)


async def test_a_member_with_an_old_share_counts_again_once_it_has_repaired_it(net, autojump_clock):
    second = net.ceremony(first := net.ceremony())
    check = check_of(net, second)
    net.link(1, first)
    await compare(check)
    assert "from before a resharing" in check.unable_to_sign()[1]
    net.link(1, second)
    await compare(check)
    assert not check.unable_to_sign()


async def test_a_share_is_compared_once_for_each_link(net, autojump_clock):
    check = check_of(net, first := net.ceremony())
    await compare(check)
    assert not check.is_compared
    for links in (1, 2):
        net.link(1, first)
        await compare(check, 600)
        assert (check.is_compared, net.requests) == (True, links)
        net.answers.clear()
        await compare(check)


@pytest.mark.slow
async def test_an_unsigned_or_foreign_record_is_no_evidence(net, autojump_clock):
    first = net.ceremony()
    share, record = net.ceremony(first)[0]
    net.link(1, [(share, replace(record, confirms=record.confirms[:1] * 4))])
    net.link(2, net.ceremony(net.ceremony()))
    net.answers[net.committee.members[3].peer_id] = b"no record"
    check = check_of(net, first)
    assert (await compare(check), check.is_compared) == (None, False)


async def test_invalid_shares_count_against_their_sender_unless_most_are_invalid(
    net, autojump_clock
):
    check = check_of(net, net.ceremony())
    check.on_invalid_share(1)
    assert "signature shares are invalid" in check.unable_to_sign()[1]
    assert not check.is_outvoted
    check.on_invalid_share(2)
    assert (check.unable_to_sign(), check.is_outvoted) == ({}, True)
    await trio.sleep(INVALID_FOR_S)
    assert (check.unable_to_sign(), check.is_outvoted) == ({}, False)
