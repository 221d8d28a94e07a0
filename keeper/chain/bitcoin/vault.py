"""Derive each account's taproot deposit address in the Bitcoin vault, from public inputs.

    P  committee's key      a = H(ledger ‖ P ‖ account)          I = even(P) + a·G
    exit = <owner> CHECKSIGVERIFY <90 days> CHECKSEQUENCEVERIFY
                            t = H(I ‖ hash of exit)              Q = even(I) + t·G   the address

H is a tagged hash, `ledger` is the chain's genesis block id, G is the curve's generator, and
even() negates a point with odd y. The committee spends Q by the key path, with its threshold key
tweaked by a and t. After 90 days without a move, the owner can spend by the script path. An account
without an owner's key (a liquidity pool, a task's winner that never registered one) has no script:
then t = H(I), as in BIP341, which rules out a hidden script.
"""

from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from keeper.chain.bitcoin.encoding import (
    length_prefixed,
    pay_to_taproot,
    script_number,
    tagged_hash,
)
from keeper.chain.bitcoin.networks import BitcoinNetwork
from keeper.chain.bitcoin.transactions import LEAF_VERSION
from p2p.frost.group import SECP256K1_GROUP
from p2p.frost.suite import TAPROOT_SUITE
from p2p.frost.tweak import tweaked_key

EXIT_AFTER: Final = 0x400000 | -(-90 * 86_400 // 512)
"""90 days in units of 512 s, rounded up, with BIP68's flag for a time-based lock."""
NO_EXIT_KEY: Final = bytes(32)
"""The placeholder for a missing owner key."""


@dataclass(frozen=True, slots=True)
class VaultAddress:
    """An account's address under one committee's key.

    Args:
        committee: that key, x-only.
        account: 32-byte account id.
        owner: the owner's exit key, x-only, or `NO_EXIT_KEY`.
        internal_key: I, x-only.
        output: Q, 33 bytes with its parity.
        tweaks: a and t.
    """

    committee: bytes
    account: bytes
    owner: bytes
    internal_key: bytes
    output: bytes
    tweaks: tuple[int, int]

    @property
    def locking(self) -> bytes:
        """The locking script."""
        return pay_to_taproot(self.output[1:])

    @property
    def exit(self) -> bytes:
        """The script of the owner's unilateral exit."""
        return exit_script(self.owner)

    @property
    def control(self) -> bytes:
        """The control block, which proves that the address commits to `exit`."""
        return bytes([LEAF_VERSION | self.output[0] & 1]) + self.internal_key

    @property
    def descriptor(self) -> str:
        """The output descriptor (BIP386) from which a wallet builds the unilateral exit."""
        if self.owner == NO_EXIT_KEY:
            return f"tr({self.internal_key.hex()})"
        exit_path = f"and_v(v:pk({self.owner.hex()}),older({EXIT_AFTER}))"
        return f"tr({self.internal_key.hex()},{exit_path})"


def exit_script(owner: bytes) -> bytes:
    """Return the tapscript `and_v(v:pk(owner),older(EXIT_AFTER))`."""
    return length_prefixed(owner) + b"\xad" + script_number(EXIT_AFTER) + b"\xb2"


def leaf_hash(script: bytes) -> bytes:
    """Return the hash of a script in the tree (BIP341)."""
    return tagged_hash("TapLeaf", bytes([LEAF_VERSION]) + length_prefixed(script))


def tap_tweak(internal_key: bytes, root: bytes) -> int:
    """Return the tweak that commits a key to the root of its script tree (BIP341)."""
    return (
        int.from_bytes(tagged_hash("TapTweak", internal_key + root), "big") % SECP256K1_GROUP.order
    )


def is_key(raw: bytes) -> bool:
    """Return whether 32 bytes are the x coordinate of a key."""
    try:
        SECP256K1_GROUP.decode(b"\x02" + raw)
    except ValueError:
        return False
    return len(raw) == 32


@lru_cache(maxsize=4096)
def vault_address(
    network: BitcoinNetwork, committee: bytes, account: bytes, owner: bytes = NO_EXIT_KEY
) -> VaultAddress:
    """Derive an account's address from public, fixed-length inputs.

    Raises:
        ValueError: `committee` is not a valid key.
    """
    order = SECP256K1_GROUP.order
    tweak_input = network.genesis_id + committee + account
    account_tweak = int.from_bytes(tagged_hash("flowkeeper/deposit/1", tweak_input), "big") % order
    key = SECP256K1_GROUP.decode(b"\x02" + committee)
    internal_key = tweaked_key(TAPROOT_SUITE, key, (account_tweak,)).raw[1:]
    root = b"" if owner == NO_EXIT_KEY else leaf_hash(exit_script(owner))
    script_tweak = tap_tweak(internal_key, root)
    output = tweaked_key(TAPROOT_SUITE, key, (account_tweak, script_tweak))
    return VaultAddress(
        committee, account, owner, internal_key, output.raw, (account_tweak, script_tweak)
    )
