"""The fixed set of reason codes, which record why something was dropped, rejected or stopped.

Every dropped message, observation or plan is counted under one code. Each code has a short text for
tables and a long text that explains its meaning and remedy to an operator.
"""

import re
from enum import StrEnum


class Reason(StrEnum):
    """A code; `TEXTS` holds its short and long text."""

    # a peer's message
    MALFORMED = "malformed"
    OVERSIZE = "oversize"
    BAD_SIGNATURE = "bad_signature"
    NOT_A_MEMBER = "not_a_member"
    WRONG_CONFIG = "wrong_config"
    OTHER_EPOCH = "other_epoch"
    WRONG_LEADER = "wrong_leader"
    BELOW_QUORUM = "below_quorum"
    STALE = "stale"
    DUPLICATE = "duplicate"
    TOO_FAR_AHEAD = "too_far_ahead"
    UNKNOWN_PARENT = "unknown_parent"
    RATE_LIMITED = "rate_limited"
    QUEUE_FULL = "queue_full"
    EQUIVOCATION = "equivocation"
    # a threshold signature
    BAD_SHARE = "bad_share"
    SPENT_NONCE = "spent_nonce"
    OTHER_ROOT = "other_root"
    TOO_MANY_ATTEMPTS = "too_many_attempts"
    REFUSED = "refused"
    NOT_ADMITTED = "not_admitted"
    UNREACHABLE = "unreachable"
    RECONNECTING = "reconnecting"
    # a proposal's content
    WRONG_CUT = "wrong_cut"
    WRONG_PRICES = "wrong_prices"
    WRONG_HEADER = "wrong_header"
    WRONG_DECISIONS = "wrong_decisions"
    WRONG_OBSERVATIONS = "wrong_observations"
    MISSING_BLOCK = "missing_block"
    MISSING_PARENT = "missing_parent"
    MISSING_BODY = "missing_body"
    # a chain and its endpoints
    ENDPOINT_DOWN = "endpoint_down"
    ENDPOINT_LIED = "endpoint_lied"
    RPC_ERROR = "rpc_error"
    NO_QUORUM = "no_quorum"
    REVERTED = "reverted"
    BAD_PROOF = "bad_proof"
    TX_REFUSED = "tx_refused"
    # a light client's source
    LOW_PARTICIPATION = "low_participation"
    WRONG_COMMITTEE = "wrong_committee"
    STALLED = "stalled"
    UNTRUSTED_ROOT = "untrusted_root"
    TRUST_EXPIRED = "trust_expired"
    # this keeper's transactions
    MODE_OFF = "mode_off"
    PAST_DEADLINE = "past_deadline"
    OVER_CAP = "over_cap"
    NO_GAS = "no_gas"
    NONCE_TAKEN = "nonce_taken"
    NOT_RESERVED = "not_reserved"
    NOT_SIGNED = "not_signed"


TEXTS: dict[Reason, tuple[str, str]] = {
    Reason.MALFORMED: ("malformed", "The message does not decode according to its schema."),
    Reason.OVERSIZE: ("oversize", "The message exceeds the size limit for its type."),
    Reason.BAD_SIGNATURE: ("bad signature", "The signature does not match the claimed signer."),
    Reason.NOT_A_MEMBER: ("not a member", "The signer is not in the committee of this epoch."),
    Reason.WRONG_CONFIG: (
        "wrong config",
        "The message belongs to another network or parameter set; compare `keeper status`.",
    ),
    Reason.OTHER_EPOCH: (
        "other epoch",
        "The sender is in a different epoch, which is normal during a committee change.",
    ),
    Reason.WRONG_LEADER: ("wrong leader", "The proposer is not the leader of that view."),
    Reason.BELOW_QUORUM: ("below quorum", "A certificate carries fewer signatures than a quorum."),
    Reason.STALE: ("stale", "The message is about a view or tick that is already decided."),
    Reason.DUPLICATE: ("duplicate", "The same message was already received."),
    Reason.TOO_FAR_AHEAD: ("too far ahead", "The message is about a view too far in the future."),
    Reason.UNKNOWN_PARENT: (
        "unknown parent",
        "The proposal builds on a block that this node has not seen.",
    ),
    Reason.RATE_LIMITED: ("rate limited", "The peer sends faster than its token bucket allows."),
    Reason.QUEUE_FULL: ("queue full", "A bounded queue was full; the oldest entry was dropped."),
    Reason.EQUIVOCATION: (
        "equivocation",
        "A member signed two conflicting statements; the pair is kept as evidence.",
    ),
    Reason.REFUSED: (
        "refused",
        "The peer violated the protocol and is temporarily muted or banned; see"
        " `keeper network peers`.",
    ),
    Reason.NOT_ADMITTED: (
        "not admitted",
        "The peer has no bond and all follower slots are taken, or its slot was revoked.",
    ),
    Reason.RECONNECTING: (
        "reconnecting",
        "The peer keeps reconnecting; this happens when two keepers share one identity key.",
    ),
    Reason.UNREACHABLE: (
        "unreachable",
        "The peer is not connected, or disconnected before it responded; no fault is counted.",
    ),
    Reason.BAD_SHARE: (
        "bad share",
        "A member's signature share does not match its nonces and its public key share.",
    ),
    Reason.SPENT_NONCE: (
        "spent nonce",
        "A request names a signing nonce that was already used, or was lost in a restart.",
    ),
    Reason.OTHER_ROOT: (
        "other root",
        "A coordinator requested a seal of a root that differs from this node's finalized block.",
    ),
    Reason.TOO_MANY_ATTEMPTS: (
        "too many attempts",
        "A coordinator opened more signing attempts for a view than faulty members could abort.",
    ),
    Reason.WRONG_CUT: ("wrong cut", "The proposed cut does not follow from the observations."),
    Reason.WRONG_PRICES: ("wrong prices", "The proposed prices are not the agreed medians."),
    Reason.WRONG_HEADER: (
        "wrong header",
        "A field of the snapshot's header differs from the value that this node computed.",
    ),
    Reason.WRONG_DECISIONS: ("wrong decisions", "The decisions do not follow from the rules."),
    Reason.WRONG_OBSERVATIONS: (
        "wrong observations",
        "The attached observations are too few, repeated, or of another tick.",
    ),
    Reason.MISSING_BLOCK: (
        "missing block",
        "This node has not yet read a block that the committee agreed on.",
    ),
    Reason.MISSING_PARENT: ("missing parent", "The parent block's snapshot is not known yet."),
    Reason.MISSING_BODY: (
        "missing body",
        "Data that is known only by its hash has not arrived yet.",
    ),
    Reason.ENDPOINT_DOWN: ("endpoint down", "The RPC endpoint does not respond in time."),
    Reason.ENDPOINT_LIED: (
        "endpoint lied",
        "An endpoint's response was outvoted or disproven; remove it from the configuration.",
    ),
    Reason.RPC_ERROR: ("rpc error", "The RPC endpoint answered with an error."),
    Reason.NO_QUORUM: (
        "no quorum",
        "Too few RPC endpoints agree on one answer; the keeper waits until they do.",
    ),
    Reason.REVERTED: ("reverted", "The transaction or call reverts on the chain's current state."),
    Reason.BAD_PROOF: ("bad proof", "A state proof does not lead to the block's state root."),
    Reason.TX_REFUSED: ("refused", "No endpoint accepts the signed transaction."),
    Reason.LOW_PARTICIPATION: (
        "low participation",
        "Fewer than two thirds of the sync committee signed; nothing is final until more do.",
    ),
    Reason.WRONG_COMMITTEE: (
        "wrong committee",
        "The beacon node returned a sync committee that differs from the one already proven.",
    ),
    Reason.STALLED: (
        "stalled",
        "The chain's consensus has not proved a newer finalized header within the time limit.",
    ),
    Reason.UNTRUSTED_ROOT: (
        "untrusted root",
        "The light client's initial data does not match the trusted block root; check that root.",
    ),
    Reason.TRUST_EXPIRED: (
        "trust expired",
        "The newest proven header is older than the trusting period; set a recent trusted root.",
    ),
    Reason.MODE_OFF: ("not live", "The keeper sends transactions only in live mode."),
    Reason.PAST_DEADLINE: ("past deadline", "The transaction was not mined by its deadline."),
    Reason.OVER_CAP: ("over cap", "The fee needed now is more than the task allows."),
    Reason.NO_GAS: ("no gas", "The sending account cannot pay the fee needed now."),
    Reason.NONCE_TAKEN: (
        "nonce taken",
        "Another transaction of the same account used the nonce; two programs share one key.",
    ),
    Reason.NOT_RESERVED: ("not reserved", "The capital that the task needs is not available."),
    Reason.NOT_SIGNED: (
        "not signed",
        "The account's remote signer did not sign; `keeper doctor` shows the cause.",
    ),
}


def short(reason: Reason) -> str:
    """Return the text for a table cell."""
    return TEXTS[reason][0]


def long(reason: Reason) -> str:
    """Return the sentence for an operator."""
    return TEXTS[reason][1]


_CODES = re.compile(rf"\b({'|'.join(code for code in Reason if '_' in code)})(?=:)")
_QUORUM = re.compile(r"\b(?:endpoints: )?no_quorum: need (\d+): ")


def in_words(text: str) -> str:
    """Return an error's text with words in place of its reason codes."""
    text = _QUORUM.sub(r"too few endpoints gave the same answer (\1 needed): ", text)
    return _CODES.sub(lambda code: TEXTS[Reason(code[1])][0], text)
