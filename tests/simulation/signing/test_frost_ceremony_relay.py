"""With numbered hellos, no member can make an honest one appear absent from a ceremony."""

import pytest

from p2p.frost.ceremony import Failed
from p2p.frost.dkg import CeremonyFault
from p2p.frost.transcript import NO_SESSION, CeremonyMessage, MessageKind, pack
from tests.support.signing.ceremony import Ceremonies

CHEAT, VICTIM = 3, 0


def hello(net, author, number, terms=None):
    body = pack([terms or net.terms.digest(), number.to_bytes(8, "big") + bytes(24)])
    return CeremonyMessage.make(NO_SESSION, MessageKind.HELLO, body, net.seeds[author])


def second_hello(number):
    def wire(net, sender, receiver, message):
        if (sender, receiver, message.kind) == (CHEAT, VICTIM, MessageKind.HELLO):
            return (hello(net, CHEAT, number),)
        return (message,)

    return wire


def blamed(net):
    failures = [net.outcomes[i] for i in range(CHEAT) if isinstance(net.outcomes[i], Failed)]
    return {member for failure in failures for member, _ in failure.faults}


def test_two_hellos_with_one_number_convict_their_author():
    net = Ceremonies(3, 4, wire=second_hello(5), hello_number=5).run()
    net.blamed(CHEAT, CeremonyFault.EQUIVOCATION)


def test_an_older_hello_is_replaced_by_the_relayed_newer_one():
    assert len(Ceremonies(3, 4, wire=second_hello(4), hello_number=5).run().shares()) == 4


def test_a_newer_hello_shown_to_one_member_blames_only_its_author():
    assert blamed(Ceremonies(3, 4, wire=second_hello(6), hello_number=5).run()) == {CHEAT}


@pytest.mark.parametrize("withheld", [MessageKind.HELLO, MessageKind.COMMIT, MessageKind.DEAL])
def test_a_message_withheld_from_one_member_is_relayed(withheld):
    def wire(net, sender, receiver, message):
        return () if (sender, receiver, message.kind) == (CHEAT, VICTIM, withheld) else (message,)

    assert len(Ceremonies(3, 4, wire=wire, hello_number=5).run().shares()) == 4


def test_replayed_hellos_of_an_honest_member_do_not_blame_it():
    def wire(net, sender, receiver, message):
        if sender != CHEAT:
            return (message,)
        old = [hello(net, VICTIM, number) for number in range(1, 13)]
        return (message, *old, hello(net, VICTIM, 99, terms=bytes(32)))

    assert len(Ceremonies(3, 4, wire=wire, hello_number=50).run().shares()) == 4
