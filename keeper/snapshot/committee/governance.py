"""Apply the governor's proposals of parameters that a quorum has approved.

    hub Breaker: ParametersProposed(at, bytes) ─▶ delay and approval ─▶ validate ─┬▶ in force
                 a new proposal replaces it; an empty one withdraws it            └▶ refused

The governor proposes through the hub's circuit breaker contract, `Breaker`, and a quorum approves
(approvals.py). The outcome is part of the agreed state, so every keeper switches in the same view,
and each snapshot uses the parameters in its own state. `keeper.settings.parameters.change_limits`
validates proposals: it limits the size and frequency of changes, and rejects expired ones.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from functools import lru_cache

from eth_abi.abi import decode as abi_decode
from eth_abi.exceptions import DecodingError

from keeper.chain.index.table import Table
from keeper.common.hashing import keccak, type_hash
from keeper.common.storage.codec import Codec, OmitDefault
from keeper.common.units import ChainId
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.settings.parameters.change_limits import wait_s
from keeper.settings.parameters.proposals import refused_proposal

PROPOSED_TOPIC = type_hash("ParametersProposed(uint64,bytes)")
STATE_KEY = "parameters"
"""Key of the governance state in the agreed state."""


@dataclass(frozen=True, slots=True)
class GovernanceState:
    """The outcome of governance proposals so far.

    Args:
        adopted: canonical bytes of the set in force; empty: that of network.json.
        settled: digest of the proposal that was adopted or refused last.
        why: why it was refused; empty when it was adopted.
        unused_number, unused_time: hold the places of fields in stored states.
    """

    adopted: bytes = b""
    settled: bytes = b""
    why: str = ""
    unused_number: OmitDefault[int] = 0
    unused_time: OmitDefault[int] = 0

    def encode(self) -> bytes:
        """Return the bytes for the agreed state."""
        return _CODEC.encode(self)


_CODEC = Codec(GovernanceState, blank=GovernanceState())  # `blank` is encoded as empty bytes
decode = lru_cache(maxsize=8)(_CODEC.decode)


def governance_in(states: Mapping[str, bytes]) -> GovernanceState:
    """Return the outcome of proposals among a snapshot's rule states."""
    return decode(states.get(STATE_KEY, b""))


def advance(
    state: GovernanceState,
    network: NetworkSpec,
    tables: Mapping[ChainId, Table],
    now: int,
    initial: Parameters,
    carried: Collection[bytes],
) -> GovernanceState:
    """Return the state after the governor's newest proposal.

    Args:
        state: the governance state after the previous view.
        network: the contents of network.json.
        tables: each chain's contract events at the cut.
        now: agreed time, seconds.
        initial: the parameters in network.json.
        carried: the subjects that a quorum has approved.
    """
    newest = proposal(network, tables)
    if newest is None:
        return state
    proposed_at, raw = newest
    settled = digest_of_proposal(proposed_at, raw)
    if not raw or settled == state.settled:
        return state
    current = in_force(initial, state)
    wait = wait_s(proposed_at, now, current.breakers)
    is_approved = settled in carried
    if wait is None:
        why = "it expired before it was agreed on" if is_approved else "no quorum approved it"
        return replace(state, settled=settled, why=why)
    if wait or not is_approved:
        return state
    try:
        new = Parameters.decode(raw)
    except ValueError as error:
        return replace(state, settled=settled, why=str(error))
    if (refusal := refused_proposal(current, new)) is not None:
        return replace(state, settled=settled, why=refusal)
    return replace(state, adopted=raw, settled=settled, why="")


def digest_of_proposal(at: int, raw: bytes) -> bytes:
    """Return the subject that members approve for a proposal: a hash of its time and bytes."""
    return keccak(at.to_bytes(8, "big") + raw)


def proposal(network: NetworkSpec, tables: Mapping[ChainId, Table]) -> tuple[int, bytes] | None:
    """Return (time, bytes) of the newest proposal on the hub, or None."""
    records, breaker = tables.get(network.hub), network.chain(network.hub).contract("Breaker")
    data = None if records is None or breaker is None else records.get(breaker, PROPOSED_TOPIC)
    if data is None:
        return None
    try:
        at, raw = abi_decode(("uint64", "bytes"), data)
    except DecodingError, OverflowError:
        return None  # a record that cannot come from our contract
    return at, raw


def in_force(initial: Parameters, state: GovernanceState) -> Parameters:
    """Return the parameters in force.

    Args:
        initial: the parameters in network.json.
        state: the snapshot's own governance state.
    """
    return _decoded(state.adopted) if state.adopted else initial


@lru_cache(maxsize=8)
def _decoded(raw: bytes) -> Parameters:
    return Parameters.decode(raw)


def digest_of(descriptor: bytes, state: GovernanceState) -> bytes:
    """Return the header's parameter digest, from network.json's hash and the adopted set."""
    return keccak(descriptor + keccak(state.adopted)) if state.adopted else descriptor
