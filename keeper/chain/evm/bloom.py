"""Use the logs blooms of headers to choose a block that tests an endpoint's empty answer.

A bloom never omits an address that has a log (yellow paper §4.4.1). A busy block's bloom matches
most other addresses too, so a match proves only that the block has some log.
"""

from collections.abc import Sequence

from keeper.chain.port import BlockRef, Header
from keeper.common.hashing import keccak


def bloom_bits(address: bytes) -> int:
    """Return the bits that a log of this address sets in a bloom."""
    digest = keccak(address)
    return sum({1 << int.from_bytes(digest[at : at + 2]) % 2048 for at in (0, 2, 4)})


def control_block(
    addresses: Sequence[bytes], blocks: range, headers: Sequence[Header]
) -> BlockRef | None:
    """Return the newest of some blocks that has logs, unless the blooms exclude the addresses.

    `headers` are the known ones, newest first. If they cover all the blocks, the result is the
    newest block whose bloom matches an address.
    """
    known = [header for header in headers if header.ref.number in blocks]
    found = [header for header in known if header.gas_used and header.logs_bloom]
    if found and len(known) == len(blocks):
        masks = [bloom_bits(address) for address in addresses]
        found = [one for one in found if any(one.logs_bloom & mask == mask for mask in masks)]
    return found[0].ref if found else None
