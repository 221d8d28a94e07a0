"""Compute the size of a network's queues from its parameter set.

A decision is in flight from the view that makes it until a final block shows it executed or
expired. Each chain has a queue for each kind of decision in flight:

    size of a queue = its kind's rate · (the chain's finality + the time to deliver a decision)
"""

from collections.abc import Mapping

from keeper.common.units import ChainId
from keeper.settings.parameters.parameter_set import Parameters

MAX_IN_FLIGHT: Mapping[str, int] = {
    "Transfer": 1_024,  # moves collateral between accounts; a venue may settle all at once
    "Release": 512,  # pays a withdrawal
    "Credit": 512,
    "Award": 512,
    "Attestation": 256,  # cancels an award whose account became healthy
    "Penalty": 256,  # slashes a keeper's bond
    "FlowOutcome": 256,
    "Filled": 128,  # this and the next attest to the outcome of a cross-chain order
    "Unfilled": 128,
    "StandbyClaim": 128,
    "StandbyWithdrawal": 64,
    "BreakerChange": 128,
    "CommitteeChange": 32,  # one a chain
    "Revocation": 32,  # of a stolen key, one a chain
    "Heartbeat": 32,  # two a venue
    "Stop": 64,  # vetoes a forged payment
    "Stay": 256,  # challenges an exit (a withdrawal without keepers); many may come at once
}
"""By kind, the size of the smallest queue."""
OTHER_KINDS = frozenset({"Penalty", "FlowOutcome", "Filled", "Unfilled", "Stay"})
"""The kinds whose rate is `others_per_hour`. Kinds without a rate keep the smallest queue. They are
rare or, like the claims of standby orders, can be caused in any number for a dollar each."""
MAX_QUEUED, MAX_QUEUED_OTHERS = 40_960, 8_192
"""The chains divide this many places of a kind equally, whatever its rate. A lagging keeper must be
able to fetch the agreed state, in which an award takes about 900 bytes and a transfer 600."""
DELIVERY_S = 120
"""Time to certify, relay and mine a decision."""
HOUR_S = 3_600


def queue_size(parameters: Parameters, kind: str, chain: ChainId) -> int:
    """Return how many decisions of a kind an EVM chain may have in flight."""
    clearing, chains = parameters.clearing, parameters.margin.chain_of
    rates = {
        "Transfer": clearing.transfers_per_hour,
        "Release": clearing.releases_per_hour,
        "Credit": clearing.credits_per_hour,
    }
    if kind in ("Award", "Attestation"):  # each award can need a void, and the hub has no venue
        rate, most = parameters.competition.awards_per_hour, MAX_QUEUED // max(1, len(chains) - 1)
    elif kind in OTHER_KINDS:
        rate, most = clearing.others_per_hour, MAX_QUEUED_OTHERS // max(1, len(chains))
    else:
        rate, most = rates.get(kind, 0), MAX_QUEUED // max(1, len(chains))
    in_flight_s = (chains[chain].finality_s if chain in chains else 0) + DELIVERY_S
    return max(MAX_IN_FLIGHT[kind], min(rate * in_flight_s // HOUR_S, most))
