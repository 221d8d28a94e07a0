"""Derive each sender role's key from the operator's key, so that one backup covers all.

A keeper has three accounts, one per role, so that a stuck transaction delays only its role.
"Lane" is the name of a role in the derivation label.

urgent        the operator's own account, which awards refer to
settlement    keccak("flowkeeper lane settlement" ‖ operator secret)
housekeeping  keccak("flowkeeper lane housekeeping" ‖ operator secret)
"""

from keeper.common.hashing import keccak
from keeper.settings.keys import address_of
from keeper.transactions.request import SenderRole


def role_key(operator: bytes, role: SenderRole) -> bytes:
    """Return a role's private key: the operator's own for urgent work, otherwise a derived one."""
    if role is SenderRole.URGENT:
        return operator
    return keccak(b"flowkeeper lane " + role.value.encode() + operator)


def role_address(operator: bytes, role: SenderRole) -> bytes:
    """Return the address of a sender role."""
    return address_of(role_key(operator, role))
