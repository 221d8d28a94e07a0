"""Byzantine fault tolerant consensus: a Simplex state machine, its log and its replay tools.

Terms:
    view: one round of consensus, which decides at most one block.
    tick: the fixed time step at which a view is due.
    certificate: a quorum's votes of one kind: notarize, nullify or finalize.
    slot: ten ticks.
    skip view: a slot's unused view, to which a stalled committee can move.
    config: the hash that identifies a committee and its parameters.
"""
