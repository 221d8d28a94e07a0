"""Hash each kind of decision as a Merkle leaf, and build the message that a seal signs.

    leaf = keccak(keccak(abi.encode(keccak(type string), network, epoch, chain, contract, fields…)))

Leaves are double hashed and pairs are sorted, so proofs are those of OpenZeppelin's
StandardMerkleTree. The contract that consumes a leaf rebuilds it with its own network, `chain.id`
and address: a decision cannot be replayed elsewhere. The type strings below are also
constants in the Vyper sources; a test checks that both sides agree.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import cached_property

from keeper.common.crypto.merkle import merkle_root
from keeper.common.hashing import abi_hash, keccak, leaf_hash, type_hash

HEADER_LEAF_TYPE = "Header(bytes32 network,uint32 epoch,uint64 view,bytes32 headerHash)"
FLOW_LEG = (
    "Leg(uint256 index,uint64 chain,address escrow,address payer,address token,uint256 amount,"
    "uint256 deposit,bytes32 receiver,address vault,bytes32 market)"
)
FLOW = "Flow(bytes32 network,uint32 epoch,uint32 number,uint64 armBy,uint64 lockBy,bytes32 legs)"
QUOTE = (
    "Quote(uint64 chain,address contract,bytes32 account,uint64 number,uint256 terms,uint64 price)"
)
SEAL = "Seal(bytes32 network,uint32 epoch,uint64 view,bytes32 root)"


_TARGET_FIELDS = "bytes32 network,uint32 epoch,uint64 chain,address contract"
_TARGET_TYPES = ("bytes32", "uint32", "uint64", "address")


@dataclass(frozen=True)
class LeafKind:
    """A kind of decision, from which its type string, its leaf and its call are derived.

    Args:
        name: of the struct.
        call: the contract's function that takes it after seal and proof.
        fields: as the contract declares them, in order.
    """

    name: str
    call: str
    fields: str

    @cached_property
    def type_string(self) -> str:
        """The EIP-712 type string."""
        return f"{self.name}({_TARGET_FIELDS},{self.fields})"

    @cached_property
    def types(self) -> tuple[str, ...]:
        """Types of the fields."""
        return tuple(field.split()[0] for field in self.fields.split(","))

    @cached_property
    def names(self) -> tuple[str, ...]:
        """The field names in snake case. `from`, a Python keyword, becomes `source`."""
        declared = (field.split()[1] for field in self.fields.split(","))
        snake = (re.sub("([A-Z])", r"_\1", name).lower() for name in declared)
        return tuple("source" if name == "from" else name for name in snake)

    def leaf(
        self,
        network: bytes,
        epoch: int,
        chain: int,
        contract: bytes,
        *values: object,
        **named: object,
    ) -> bytes:
        """Return the leaf of values, which are given in order or all by name."""
        if named:
            assert not values, "values are given in order or by name"
            assert set(named) == set(self.names), f"{self.name} has the fields {self.names}"
            values = tuple(named[name] for name in self.names)
        hashed = [_hashed(*pair) for pair in zip(self.types, values, strict=True)]
        types = ("bytes32" if kind.endswith("[]") else kind for kind in self.types)
        target = (network, epoch, chain, contract)
        return leaf_hash(self.type_string, (*_TARGET_TYPES, *types), (*target, *hashed))


def _hashed(kind: str, value: object) -> object:
    """Return a value as its leaf encodes it: an array is the keccak of its words, as in EIP-712."""
    if not kind.endswith("[]"):
        return value
    assert isinstance(value, Iterable)
    return keccak(b"".join(element.rjust(32, b"\0") for element in value))


CREDIT_LEAF = LeafKind(
    "Credit", "apply_credit", "bytes32 account,uint256 limit,uint64 nonce,uint64 expiry"
)
"""An absolute credit limit in µUSD, valid until `expiry` by the target chain's clock."""
CREDIT_WITH_LOSS_LEAF = LeafKind("Credit", "apply_credit", CREDIT_LEAF.fields + ",uint256 seenLoss")
"""From contract version 5 on, the credit of an account whose `Lost` is above 0 at the cut."""
HEARTBEAT_LEAF = LeafKind("Heartbeat", "heartbeat", "uint64 until")
"""The keepers count as running until this time, which keeps public liquidation closed."""
RELEASE_LEAF = LeafKind(
    "Release",
    "release",
    "bytes32 account,address token,uint256 amount,address to,uint64 nonce,uint64 expiry",
)
"""Releases tokens from a vault to their owner."""
TRANSFER_LEAF = LeafKind(
    "Transfer",
    "transfer",
    "bytes32 from,bytes32 to,address token,uint256 amount,uint64 nonce,uint64 expiry",
)
"""Moves tokens from one account of a vault, the collateral contract, to another."""
AWARD_V1_LEAF = LeafKind(
    "Award",
    "execute",
    "bytes32 task,bytes32 account,address venue,bytes32 market,uint256 maxSize,uint256 price,"
    "address[] ranks,uint64 start,uint64 exclusive,uint64 step,uint64 openAt,uint64 last,"
    "uint256 lock",
)
"""An award for contract version 1, whose venue pays a fixed bonus."""
AWARD_LEAF = LeafKind("Award", "execute", AWARD_V1_LEAF.fields + ",uint256 bonusPpm")
"""The right to liquidate. Windows use the target chain's clock. The auction price is in µUSD, and
the bonus in ppm of the closed notional. `ranks` lists the winner and then the fallback keepers. The
winner alone may execute for `exclusive` seconds from `start`. Then one more fallback may every
`step` seconds, and any bonded keeper from `openAt`, until `last`. `lock` is the wei of the winner's
bond at stake."""
AWARD_WITH_POSITION_LEAF = LeafKind("Award", "execute", AWARD_LEAF.fields + ",int256 position")
"""From contract version 5 on, an award also names the signed size that keepers saw, never 0."""
AWARD_WITH_PRICE_LEAF = LeafKind(
    "Award", "execute", AWARD_WITH_POSITION_LEAF.fields + ",uint256 mark"
)
"""From contract version 7 on, an award also names the price at which the position closes, in
10**-8 USD. It needs votes, and anyone may execute it from `openAt`."""
FLOW_OUTCOME = LeafKind("FlowOutcome", "settle", "bytes32 flow,uint8 outcome,uint16 late")
"""The one outcome of a flow: 1 commit, 2 abort. `late` has a bit per leg that failed to lock."""
ATTESTATION_LEAF = LeafKind("Attestation", "void", "bytes32 eventHash")
"""Attests an event by its hash, such as a contract's finalized event. One use is the contract
function `void`, which cancels a task whose account is attested to be healthy again."""
BREAKER_CHANGE = LeafKind(
    "BreakerChange",
    "change",
    "bytes32 scope,uint8 action,uint8 level,uint64 nonce,uint64 until",
)
"""A circuit breaker trips or is released."""
COMMITTEE_CHANGE = LeafKind(
    "CommitteeChange",
    "propose_change",
    "uint32 nextEpoch,uint256 groupKey,bytes32 config,bytes32 membersHash,uint64 oldExpiry",
)
"""The next committee; `groupKey` is the x coordinate of its key. From contract version 2 on, it
needs votes: a quorum of the members' individual signatures."""
REVOCATION_LEAF = LeafKind("Revocation", "revoke", "uint32 revoked")
"""Revokes an epoch's stolen threshold key. It needs the members' votes."""
PENALTY_LEAF = LeafKind(
    "Penalty",
    "penalise",
    "bytes32 task,address keeper,uint256 amount,address beneficiary,uint64 nonce,uint64 expiry",
)
"""Slashes part of a bond. Valid until `expiry` by the hub's clock; needs votes from version 3."""
STANDBY_CLAIM = LeafKind(
    "StandbyClaim", "claim", "bytes32 order,address payee,uint256 fills,uint256 premiums"
)
"""The total that a standby order's lock owes a payee, in the order's asset. It needs votes."""
STANDBY_WITHDRAWAL = LeafKind("StandbyWithdrawal", "withdraw", "bytes32 order,uint256 total")
"""Returns the rest of a lock to its owner once `total` has been claimed. It needs votes."""


def seal_message(network: bytes, epoch: int, view: int, root: bytes) -> bytes:
    """Return the 32 bytes that the committee signs to seal a decision root."""
    return abi_hash(
        ("bytes32", "bytes32", "uint32", "uint64", "bytes32"),
        (type_hash(SEAL), network, epoch, view, root),
    )


def quote_leaf(
    chain: int, venue: bytes, account: bytes, number: int, terms: bytes, price_e8: int
) -> bytes:
    """Return the leaf of an order's price. It needs votes, and is the same in every epoch.

    `terms` is the word that the venue logged in `Due`. A price of 0 renews the order.
    """
    types = ("uint64", "address", "bytes32", "uint64", "bytes32", "uint64")
    return leaf_hash(QUOTE, types, (chain, venue, account, number, terms, price_e8))


def header_leaf(network: bytes, epoch: int, view: int, header_hash: bytes) -> bytes:
    """Return the leaf of a snapshot header; it names no chain or contract."""
    types = ("bytes32", "uint32", "uint64", "bytes32")
    return leaf_hash(HEADER_LEAF_TYPE, types, (network, epoch, view, header_hash))


def flow_leg_hash(
    index: int,
    chain: int,
    escrow: bytes,
    *,
    payer: bytes,
    token: bytes,
    amount: int,
    deposit: int,
    receiver: bytes,
    vault: bytes,
    market: bytes,
) -> bytes:
    """Return the hash of one leg of a flow, including its index and chain."""
    types = (
        *("bytes32", "uint256", "uint64", "address", "address", "address"),
        *("uint256", "uint256", "bytes32", "address", "bytes32"),
    )
    target = (type_hash(FLOW_LEG), index, chain, escrow)
    return abi_hash(types, (*target, payer, token, amount, deposit, receiver, vault, market))


def flow_id(
    network: bytes,
    legs: Sequence[bytes],
    *,
    epoch: int,
    number: int,
    arm_by: int,
    lock_by: int,
) -> bytes:
    """Return the id of a flow, from its terms and the hashes of all its legs, in order.

    `arm_by` is the deadline for the payers' deposits, and `lock_by` that for locking their amounts.
    """
    types = ("bytes32", "bytes32", "uint32", "uint32", "uint64", "uint64", "bytes32")
    terms = (epoch, number, arm_by, lock_by)
    return abi_hash(types, (type_hash(FLOW), network, *terms, merkle_root(legs)))
