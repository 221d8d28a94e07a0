"""Veto a forged large decision while it waits in a vault's queue. The decision kind is `Stop`.

A decision reaches a contract as a Merkle leaf under the committee's threshold signature (a seal).
It is forged if it was signed with a stolen key and not agreed in consensus.

    a vault shows Queued(leaf) ─▶ was the leaf outstanding here? ─ yes ─▶ let it wait
                                        └─ no ─▶ Attestation(Stop(leaf)) ─▶ Vault.stop, put back

A decision is outstanding from consensus until it is executed or expires. A stolen key can seal any
leaf, but cannot add one to the agreed state. The rule's state is the leaves of withdrawals and
transfers that were outstanding and may still be queued, so any other queued leaf is forged. This
rule runs last, so that it sees the other rules' decisions. A withdrawal's kind is `Release`, and
an `Attestation` is a leaf by which the committee vouches for the hash of a statement.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from keeper.common.hashing import abi_hash, type_hash
from keeper.common.storage.codec import Codec
from keeper.contracts.leaves import ATTESTATION_LEAF
from keeper.contracts.records.vault import queued_leaves
from keeper.settings.network import ChainSpec
from keeper.snapshot import clock
from keeper.snapshot.bounds import Queues
from keeper.snapshot.decisions import Context, Decision, DecisionRule
from keeper.snapshot.forgery import largest_first

STOP_TYPE_HASH = type_hash("Stop(bytes32 leaf)")
MAX_PER_VIEW = 16
"""Maximum vetoes per view. A thief can queue more than keepers can veto in time, so a vault of
version 4 also pays nothing that a revoked key has queued."""
DELIVERY_BLOCKS = 60
"""Lifetime on contracts that count blocks. An undelivered veto is then sealed again."""
_CODEC = Codec[tuple[bytes, ...]](tuple[bytes, ...])


def legitimate_leaves(rules: Mapping[str, bytes]) -> frozenset[bytes]:
    """Return the leaves that the agreed state made and that may still wait in a vault.

    Args:
        rules: states of the decision rules in an agreed state.
    """
    state = rules.get(VetoRule().name)
    return frozenset(_CODEC.decode(state)) if state else frozenset()


@dataclass(frozen=True, slots=True)
class VetoRule(DecisionRule):
    """Stops queued large decisions that were sealed without consensus."""

    name: str = "stop"

    def initial(self) -> bytes:
        """Return the state before the first view."""
        return _CODEC.encode(())

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return the known legitimate leaves and this view's vetoes."""
        legitimate = frozenset(_CODEC.decode(state))
        queues = Queues(context, "Stop", MAX_PER_VIEW)
        vetoes: list[Decision] = []
        waiting: set[bytes] = set()
        in_flight = {d.leaf for d in context.outstanding if d.kind == "Stop"}
        vaults = tuple(context.vaults_at_cut())
        if len({spec.id for spec, _ in vaults}) < len(context.network.chains):
            waiting |= legitimate  # a chain has no cut, so keep every leaf
        queued = [
            (spec, leaf, ((spec.id, token), amount))
            for spec, records in vaults
            for leaf, (_, token, amount) in sorted(queued_leaves(records, spec.vault).items())
        ]
        waiting.update(leaf for _, leaf, _ in queued)
        forged = [row for row in queued if row[1] not in legitimate]
        forged = largest_first(forged, lambda row: row[2])
        for spec, leaf, _ in forged:
            if not queues.has_room(spec.id):
                continue
            decision = _stop(context, spec, spec.vault, leaf)
            if decision.leaf not in in_flight and queues.take(spec.id):
                vetoes.append(decision)
        sealed = {d.leaf for d in context.outstanding if d.kind in ("Release", "Transfer")}
        decisions = tuple(sorted(vetoes, key=lambda decision: decision.order))
        return _CODEC.encode(tuple(sorted(sealed | (legitimate & waiting)))), decisions


def _stop(context: Context, spec: ChainSpec, vault: bytes, leaf: bytes) -> Decision:
    event = abi_hash(("bytes32", "bytes32"), (STOP_TYPE_HASH, leaf))
    return Decision(
        kind="Stop",
        chain=spec.id,
        contract=vault,
        key=spec.id.to_bytes(8, "big") + leaf,
        leaf=ATTESTATION_LEAF.leaf(context.network.id, context.epoch, spec.id, vault, event),
        fields=(leaf,),
        expiry=clock.default_expiry(context, spec.id, DELIVERY_BLOCKS),
    )
