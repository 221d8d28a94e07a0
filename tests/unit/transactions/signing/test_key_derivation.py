"""Sender addresses never change, because operators hold funds at them."""

from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address

RELEASED = {
    "urgent": "1a642f0e3c3af545e7acbd38b07251b3990914f1",
    "settlement": "bbdb78aa5b8dd0706cf4b56b3df2755838af2f4d",
    "housekeeping": "c30e4ae9a7b72bfa919f070f434f2e0a78853a87",
}


def test_the_released_sender_addresses_are_unchanged():
    derived = {role.value: role_address(b"\x01" * 32, role).hex() for role in SenderRole}
    assert derived.items() >= RELEASED.items()
