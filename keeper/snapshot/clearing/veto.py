"""Stop: a big decision waits in a vault that the keepers never made.

    a vault shows Queued(leaf) ─▶ was the leaf outstanding here? ─ yes ─▶ let it wait
                                        └─ no ─▶ Attestation(Stop(leaf)) ─▶ Vault.stop, put back

Whoever holds a stolen group key can seal any leaf, but it cannot put one into the agreed state. The
rule's state is the leaves of releases and transfers that were outstanding and may still be waiting:
a queued leaf outside of it is a forgery. It derives last, so that it sees what the others made.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from keeper.common.codec import Codec
from keeper.common.hashing import abi_hash, type_hash
from keeper.contracts.leaves import ATTESTATION
from keeper.contracts.records.vault import queued_leaves
from keeper.settings.network import ChainSpec
from keeper.snapshot import clock
from keeper.snapshot.bounds import room
from keeper.snapshot.decisions import Context, Decision, DecisionRule

STOP = type_hash("Stop(bytes32 leaf)")
MAX_PER_VIEW = 16
"""Forgeries stopped in one view: the rest in the next, all of them long before a delay ends."""
STOP_BLOCKS = 60
"""Blocks an attestation is given to reach its vault before it is sealed again."""
_CODEC = Codec[tuple[bytes, ...]](tuple[bytes, ...])


def made_here(rules: Mapping[str, bytes]) -> frozenset[bytes]:
    """Return the leaves that the agreed state made and that may still wait in a vault.

    Args:
        rules: states of the decision rules in a book.
    """
    state = rules.get(VetoRule().name)
    return frozenset(_CODEC.decode(state)) if state else frozenset()


@dataclass(frozen=True, slots=True)
class VetoRule(DecisionRule):
    """Stops big decisions that were sealed without agreement."""

    name: str = "stop"

    def initial(self) -> bytes:
        """Return the state before the first view."""
        return _CODEC.encode(())

    def derive(self, context: Context, state: bytes) -> tuple[bytes, tuple[Decision, ...]]:
        """Return the leaves that are ours, and the stops of this view."""
        ours = frozenset(_CODEC.decode(state))
        most = room(context, "Stop", MAX_PER_VIEW)
        made: list[Decision] = []
        waiting: set[bytes] = set()
        flying = {decision.leaf for decision in context.outstanding}
        seen = tuple(context.seen_vaults())
        if len({spec.id for spec, _ in seen}) < len(context.network.chains):
            waiting |= ours  # a vault is out of sight: forget nothing
        for spec, records in seen:
            vault = spec.vault
            for leaf in sorted(queued_leaves(records, vault)):
                waiting.add(leaf)
                if leaf in ours or len(made) >= most:
                    continue
                decision = _stop(context, spec, vault, leaf)
                if decision.leaf not in flying:
                    made.append(decision)
        sealed = {d.leaf for d in context.outstanding if d.kind in ("Release", "Transfer")}
        decisions = tuple(sorted(made, key=lambda decision: decision.order))
        return _CODEC.encode(tuple(sorted(sealed | (ours & waiting)))), decisions


def _stop(context: Context, spec: ChainSpec, vault: bytes, leaf: bytes) -> Decision:
    event = abi_hash(("bytes32", "bytes32"), (STOP, leaf))
    return Decision(
        kind="Stop",
        chain=spec.id,
        contract=vault,
        key=spec.id.to_bytes(8, "big") + leaf,
        leaf=ATTESTATION.leaf(context.network.id, context.epoch, spec.id, vault, event),
        fields=(leaf,),
        expiry=clock.errand(context, spec.id, STOP_BLOCKS),
    )
