"""Validate Bitcoin headers by proof of work, so that a full node (daemon) cannot invent a chain.

    trusted header ─▶ parent link ─▶ difficulty ─▶ median time ─▶ proof of work ─▶ next header

The branch with the most work is the chain. Work proves the cost of a branch but not that its blocks
are valid, so the operator's own daemon is still trusted to validate their transactions. A period is
the blocks between two difficulty changes. `litecoin_retarget` selects Litecoin's rules for that
change, and `bip94` the rules of testnet4.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from keeper.chain.bitcoin.networks import BitcoinNetwork, sha256d

RETARGET_BLOCKS: Final = 2016
"""Blocks between two changes of the difficulty."""
MEDIAN_TIME_SPAN: Final = 11
MAX_FUTURE_TIME_S: Final = 7200
"""The maximum by which a block's time may be ahead of the local clock."""
MAX_TIME_WARP_S: Final = 600
"""Under BIP94, the maximum by which a period's first block may be older than its parent."""


def target_of(bits: int) -> int:
    """Return the target that compact `bits` encode.

    Raises:
        ValueError: it is negative or zero.
    """
    size, mantissa = bits >> 24, bits & 0x7FFFFF
    target = mantissa << 8 * (size - 3) if size > 3 else mantissa >> 8 * (3 - size)
    if bits & 0x800000 or not target or target >> 256:
        raise ValueError(f"bits {bits:#x} encode a negative, zero or overflowing target")
    return target


def bits_of(target: int) -> int:
    """Return the compact encoding of a target, which keeps its first three bytes."""
    size = (target.bit_length() + 7) // 8
    mantissa = target >> 8 * (size - 3) if size > 3 else target << 8 * (3 - size)
    if mantissa & 0x800000:
        mantissa, size = mantissa >> 8, size + 1
    return size << 24 | mantissa


def retarget(network: BitcoinNetwork, bits: int, elapsed_s: int) -> int:
    """Return the next period's target in compact form.

    Args:
        network: the chain's rules.
        bits: target of the period before.
        elapsed_s: the duration of that period by its blocks' timestamps.
    """
    period = RETARGET_BLOCKS * network.spacing_s
    elapsed_s = min(max(elapsed_s, period // 4), period * 4)
    old = target_of(bits)
    # Litecoin's daemon halves a large target first and doubles the result, to avoid an overflow.
    halved = network.litecoin_retarget and old.bit_length() > network.pow_limit.bit_length() - 1
    new = (old >> halved) * elapsed_s // period << halved
    return bits_of(min(new, network.pow_limit))


@dataclass(frozen=True, slots=True)
class BitcoinHeader:
    """An 80-byte block header with its parsed fields. `id` is the block hash."""

    raw: bytes
    id: bytes
    time: int
    bits: int

    @classmethod
    def of(cls, raw: bytes) -> BitcoinHeader:
        """Parse a header from its bytes.

        Raises:
            ValueError: these are not 80 bytes.
        """
        if len(raw) != 80:
            raise ValueError(f"a header has {len(raw)} bytes, expected 80")
        time, bits = (int.from_bytes(raw[at : at + 4], "little") for at in (68, 72))
        return cls(raw, sha256d(raw), time, bits)

    @property
    def parent(self) -> bytes:
        """The hash of the previous block."""
        return self.raw[4:36]

    @property
    def root(self) -> bytes:
        """The Merkle root over the ids of its transactions."""
        return self.raw[36:68]

    @property
    def work(self) -> int:
        """The expected number of hashes to find it."""
        return (1 << 256) // (target_of(self.bits) + 1)


def first_needed(height: int) -> int:
    """Return the oldest height whose header a rule needs once `height` is final."""
    return (height // RETARGET_BLOCKS - 1) * RETARGET_BLOCKS - 1


class Branch:
    """A chain of headers, each validated against its ancestors.

    Invariants: `headers[0]` has the height `first`; all headers after the trusted ones are valid.
    """

    def __init__(
        self, network: BitcoinNetwork, first: int, trusted: Sequence[BitcoinHeader]
    ) -> None:
        """Begin with trusted headers.

        Args:
            network: the chain's rules.
            first: height of the first one: 0, or the last block of a period.
            trusted: enough for the next change of the difficulty: two, or the genesis alone.

        Raises:
            ValueError: they start at any other height.
        """
        if first and ((first + 1) % RETARGET_BLOCKS or len(trusted) < 2):
            raise ValueError("trusted headers begin with the last block of a period and the next")
        self.network, self.first, self.headers = network, first, list(trusted)

    @property
    def height(self) -> int:
        """Height of the newest header."""
        return self.first + len(self.headers) - 1

    @property
    def tip(self) -> BitcoinHeader:
        """The newest header."""
        return self.headers[-1]

    def at(self, height: int) -> BitcoinHeader:
        """Return the header of a height that the branch has."""
        if not self.first <= height <= self.height:
            raise ValueError(
                f"header {height} is outside the branch ({self.first} to {self.height})"
            )
        return self.headers[height - self.first]

    def median_time(self) -> int:
        """Return the median time past, which the next block's timestamp must exceed.

        After a trusted start it is 0 until eleven headers are known. Timestamps can decrease, and
        the median of fewer headers may be later than the one that miners used.
        """
        recent = sorted(header.time for header in self.headers[-MEDIAN_TIME_SPAN:])
        if self.first and len(recent) < MEDIAN_TIME_SPAN:
            return 0
        return recent[len(recent) // 2]

    def next_bits(self, time: int) -> int:
        """Return the compact target that the next header must have, given its timestamp."""
        last, network = self.tip, self.network
        # Under BIP94 any block may have the minimum difficulty, except the first of a period.
        bits = (
            self.at(self.height // RETARGET_BLOCKS * RETARGET_BLOCKS).bits
            if network.bip94
            else last.bits
        )
        if (self.height + 1) % RETARGET_BLOCKS or not network.retargets:
            overdue = network.bip94 and time > last.time + 2 * network.spacing_s
            return bits_of(network.pow_limit) if overdue else bits
        back = (
            RETARGET_BLOCKS - 1 + (network.litecoin_retarget and self.height + 1 != RETARGET_BLOCKS)
        )
        return retarget(network, bits, last.time - self.at(self.height - back).time)

    def add(self, raw: bytes, now: int) -> BitcoinHeader:
        """Validate and append the next header.

        Raises:
            ValueError: the header breaks a consensus rule.
        """
        header = BitcoinHeader.of(raw)
        if header.parent != self.tip.id:
            raise ValueError("the header's parent is not the tip of the branch")
        if header.bits != (bits := self.next_bits(header.time)):
            raise ValueError(f"wrong difficulty: bits are {header.bits:#x}, expected {bits:#x}")
        earliest = self.median_time() + 1
        if self.network.bip94 and (self.height + 1) % RETARGET_BLOCKS == 0:
            earliest = max(earliest, self.tip.time - MAX_TIME_WARP_S)
        if not earliest <= header.time <= now + MAX_FUTURE_TIME_S:
            raise ValueError(
                f"timestamp {header.time} is outside {earliest} to {now + MAX_FUTURE_TIME_S}"
            )
        pow_hash = int.from_bytes(self.network.work_hash(raw), "little")
        if pow_hash > target_of(header.bits):
            raise ValueError("invalid proof of work: the block hash is above the target")
        self.headers.append(header)
        return header

    def fork(self, height: int) -> Branch:
        """Return a copy of the branch up to a height."""
        copy = Branch.__new__(Branch)
        copy.network, copy.first = self.network, self.first
        copy.headers = self.headers[: height - self.first + 1]
        return copy

    def work_since(self, height: int) -> int:
        """Return the work of all headers above a height."""
        return sum(header.work for header in self.headers[height - self.first + 1 :])

    def prune(self, height: int) -> list[BitcoinHeader]:
        """Drop and return the headers that no rule needs once `height` is final."""
        keep = first_needed(height)
        if keep <= self.first:
            return []
        dropped, self.headers = self.headers[: keep - self.first], self.headers[keep - self.first :]
        self.first = keep
        return dropped
