"""Classify the errors that come from an RPC provider's limits.

    status, code, text ─▶ refusal ─┬ RATE QUOTA KEY       the endpoint gets a cooldown
                                   ├ BATCH RANGE RESULTS  make a smaller request
                                   └ the others           try another endpoint

A refusal counts neither as the endpoint's fault nor as its vote when several endpoints must agree.
JSON-RPC has no codes for these, so this module matches the messages of geth, reth, Nethermind,
Erigon, anvil and the large providers. An unknown message is an ordinary error and counts as a vote.
"""

import re
from enum import StrEnum


class EndpointRefusal(StrEnum):
    """Why an endpoint refused a request; the value is a phrase for the operator."""

    RATE = "too many requests"
    QUOTA = "the plan's requests are used up"
    KEY = "the key is refused"
    BATCH = "the batch is too large"
    RANGE = "the range of blocks is too wide"
    RESULTS = "too many results"
    PROOF_WINDOW = "it proves only newer blocks"
    PRUNED = "it no longer has that state"
    NO_BLOCK = "it does not have that block yet"
    INDEXING = "it has not indexed all transactions yet"
    METHOD = "it does not offer that method"


NEEDS_COOLDOWN = frozenset({EndpointRefusal.RATE, EndpointRefusal.QUOTA, EndpointRefusal.KEY})
"""These need a cooldown, because further requests would be refused too and may be billed."""
NEEDS_SMALLER_RANGE = frozenset({EndpointRefusal.RANGE, EndpointRefusal.RESULTS})
"""A request for fewer blocks can succeed."""
TRANSIENT_REFUSALS = frozenset({EndpointRefusal.RATE, EndpointRefusal.NO_BLOCK})
"""The same request can succeed a little later."""
QUERY_TIMEOUT = re.compile(r"query (timeout|timed out)", re.IGNORECASE)
"""It counts as `RESULTS`, because a smaller range helps, but does not show that any log matched."""

_CODES = {
    401: EndpointRefusal.KEY,
    402: EndpointRefusal.QUOTA,
    403: EndpointRefusal.KEY,
    413: EndpointRefusal.BATCH,
    429: EndpointRefusal.RATE,
    -32005: EndpointRefusal.RATE,
}
"""By HTTP status, which some providers repeat as the code; -32005 is EIP-1474's limit exceeded."""
_MESSAGE_PATTERNS = (
    (EndpointRefusal.INDEXING, r"transaction indexing is in progress"),
    (EndpointRefusal.PROOF_WINDOW, r"proof window"),
    (
        EndpointRefusal.BATCH,
        r"batch (size|limit|request|of|too|is|call)|(too many|max).{0,30} batch",
    ),
    (
        EndpointRefusal.RESULTS,
        r"more than [\d,]+ (results|logs)|(response|results?) (size|set|is|too)"
        rf"|exceeds? max results|too many (logs|results)|logs matched|{QUERY_TIMEOUT.pattern}",
    ),
    (
        EndpointRefusal.NO_BLOCK,
        r"(header|block)\b.{0,80}not found|unknown block|beyond (the )?current head|future block"
        r"|after last (accepted )?block|not (currently )?canonical|unfinalized data"
        r"|unsupported block number",
    ),
    (
        EndpointRefusal.RANGE,
        r"range .*(limit|large|wide|exceed|max|bigger|greater|than)|ranges over|too many blocks"
        r"|(limited|max|up to|exceed)\w* .*range",
    ),
    (
        EndpointRefusal.PRUNED,
        r"missing trie node|prun|archive|historical (state|balance)|state histories|BlockOutOfRange"
        r"|state (0x\w+ )?(is )?(not |un)available|first available state|no state available",
    ),
    (
        EndpointRefusal.METHOD,
        r"(method|eth_\w+)\b.{0,40}(not |un)(available|supported|allowed|whitelisted)"
        r"|allowed to access method",
    ),
    (EndpointRefusal.QUOTA, r"quota|daily|monthly|credits?\b|capacity limit|payment|billing"),
    (EndpointRefusal.RATE, r"rate.?limit|too many requests|requests? (limit|rate|per)|per second"),
    (
        EndpointRefusal.KEY,
        r"api.?key|unauthori[sz]ed|authenticat|forbidden|project.?id|access denied|invalid token",
    ),
)
_PATTERNS = tuple(
    (refusal, re.compile(words, re.IGNORECASE)) for refusal, words in _MESSAGE_PATTERNS
)


def refusal_of(code: int, text: str, status: int = 200) -> EndpointRefusal | None:
    """Return why an endpoint refused, or None if the error concerns the request itself.

    Args:
        code: the JSON-RPC error code.
        text: its message.
        status: the HTTP status, if any. The message takes precedence, because some providers
            send 400 with every error.
    """
    matched = next((refusal for refusal, pattern in _PATTERNS if pattern.search(text)), None)
    if status == 429 and matched not in NEEDS_COOLDOWN:
        return EndpointRefusal.RATE
    return matched or _CODES.get(status) or _CODES.get(code)
