"""Why an endpoint refuses: its own limits are no answer, no lie and no vote.

    status, code, text ─▶ Refusal ─┬ RATE QUOTA KEY       the endpoint rests
                                   ├ BATCH RANGE RESULTS  ask for less at once
                                   └ the others           somebody else may know

JSON-RPC has no codes for these; what is recognised here are the words that geth, reth, Nethermind,
Erigon, anvil and the large providers use. Unknown words are an ordinary error, and have a vote.
"""

import re
from enum import StrEnum


class EndpointRefusal(StrEnum):
    """What stands between a request and its answer; the value is a phrase for an operator."""

    RATE = "too many requests"
    QUOTA = "the plan's requests are used up"
    KEY = "the key is refused"
    BATCH = "the batch is too large"
    RANGE = "the range of blocks is too wide"
    RESULTS = "too many results"
    PROOF_WINDOW = "it proves only newer blocks"
    PRUNED = "it no longer has that state"
    NO_BLOCK = "it does not have that block yet"
    METHOD = "it does not offer that method"


RESTS = frozenset({EndpointRefusal.RATE, EndpointRefusal.QUOTA, EndpointRefusal.KEY})
"""After these every further request is refused too, and may cost."""
SMALLER = frozenset({EndpointRefusal.RANGE, EndpointRefusal.RESULTS})
"""Fewer blocks at once will do."""
PASSING = frozenset({EndpointRefusal.RATE, EndpointRefusal.NO_BLOCK})
"""The same question will do a little later."""

_CODES = {
    401: EndpointRefusal.KEY,
    402: EndpointRefusal.QUOTA,
    403: EndpointRefusal.KEY,
    413: EndpointRefusal.BATCH,
    429: EndpointRefusal.RATE,
    -32005: EndpointRefusal.RATE,
}
"""By HTTP's status, which some repeat as the error's code; -32005 is EIP-1474's limit exceeded."""
_WORDS = (
    (EndpointRefusal.PROOF_WINDOW, r"proof window"),
    (
        EndpointRefusal.BATCH,
        r"batch (size|limit|request|of|too|is|call)|(too many|max).{0,30} batch",
    ),
    (
        EndpointRefusal.RESULTS,
        r"more than [\d,]+ (results|logs)|(response|results?) (size|set|is|too)"
        r"|exceeds? max results|too many (logs|results)|logs matched|query (timeout|timed out)",
    ),
    (
        EndpointRefusal.NO_BLOCK,
        r"(header|block)\b.{0,80}not found|unknown block|beyond (the )?current head|future block"
        r"|after last (accepted )?block|not currently canonical|unfinalized data"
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
        r"|state (is )?(not |un)available|first available state|no state available",
    ),
    (
        EndpointRefusal.METHOD,
        r"(method|eth_\w+)\b.{0,40}(not |un)(available|supported|allowed)|allowed to access method",
    ),
    (EndpointRefusal.QUOTA, r"quota|daily|monthly|credits?\b|capacity limit|payment|billing"),
    (EndpointRefusal.RATE, r"rate.?limit|too many requests|requests? (limit|rate|per)|per second"),
    (
        EndpointRefusal.KEY,
        r"api.?key|unauthori[sz]ed|authenticat|forbidden|project.?id|access denied|invalid token",
    ),
)
_PATTERNS = tuple((refusal, re.compile(words, re.IGNORECASE)) for refusal, words in _WORDS)


def refusal_of(code: int, text: str, status: int = 200) -> EndpointRefusal | None:
    """Return why an endpoint refused, or None where its error is about the question itself.

    Args:
        code: of the JSON-RPC error.
        text: its message.
        status: of HTTP, where there is one. Some providers send 400 with everything, so that words
            count before it.
    """
    found = next((refusal for refusal, words in _PATTERNS if words.search(text)), None)
    if status == 429 and found not in RESTS:
        return EndpointRefusal.RATE
    return found or _CODES.get(status) or _CODES.get(code)
