"""The light-client state machine: two thirds of a sync committee of 512 finalize a header.

    trusted block root ─▶ bootstrap ─▶ TrustedState ─▶ LightClient(finalized, current committee)
    update ─ decode ─ branches ─ signature ─▶ best update │ optimistic header │ finalized header
                                                          └ the next committee, one period ahead

The sync committee is a set of Ethereum validators that serves for one period, not the keepers'
committee. Altair, Electra and Gloas are Ethereum hard forks. The attested header is the one that an
update's signature covers, and the optimistic header is the newest attested one with enough signers.
Epochs here are Ethereum's.

`process` returns a verdict and never raises on input from a beacon node. The client adds two rules
to the specification:

- Two headers for one slot, each signed by two thirds, are an equivocation. The client stops
  permanently and keeps both, because that committee could have finalized any header.
- The client rejects updates once its finalized header is older than the trusting period, because
  validators that have exited can sign anything without being slashed.

Source: consensus-specs, light-client/sync-protocol.md of Altair, Electra and Gloas.
"""

from dataclasses import replace

from keeper.chain.light_client.bls import BadKey, DecodedKeys
from keeper.chain.light_client.merkle import is_valid_branch, sha256
from keeper.chain.light_client.spec import (
    BeaconSpec,
    ForbiddenUpdate,
    UpdateVerdict,
    require,
    supermajority,
)
from keeper.chain.light_client.ssz import SyncCommittee, Update
from keeper.chain.light_client.trust import Equivocation, TrustedState
from keeper.common.reasons import Reason

MIN_PARTICIPANTS = 1
_REMEMBERED_SLOTS = 64
"""The signed slots kept to detect an equivocation: the two epochs that finality takes."""


class LightClient:
    """The light-client store of one beacon chain.

    Invariants: `finalized` never goes back; `optimistic` is not older than `finalized`; every
    header here was proven from the trusted root on.
    """

    def __init__(self, spec: BeaconSpec, trusted: TrustedState, now: int) -> None:
        """Start at the slot `now` from a verified bootstrap, or from the state before a restart.

        Raises:
            ForbiddenUpdate: the header is older than the trusting period.
        """
        self.spec = spec
        self.finalized = self.optimistic = trusted.finalized
        self.current, self.next = trusted.current, trusted.next
        self.equivocation = trusted.equivocation
        self.best: Update | None = None
        self._previous_max_participants = self._current_max_participants = 0
        self._keys: dict[bytes, DecodedKeys] = {}
        self._signed: dict[int, Update] = {}
        self._check_trusting_period(now)

    @property
    def trusted(self) -> TrustedState:
        """Return the state to store for a restart."""
        return TrustedState(self.finalized, self.current, self.next, self.equivocation)

    @property
    def period(self) -> int:
        """Return the period of the finalized header."""
        return self.spec.period(self.finalized.beacon.slot)

    def process(self, update: Update, now: int) -> UpdateVerdict:
        """Process an untrusted update at this node's slot. A rejected update changes nothing."""
        try:
            require(self.equivocation is None, Reason.EQUIVOCATION, "the committee signed twice")
            self._check_trusting_period(now)
            self._validate(update, now)
        except ForbiddenUpdate as refusal:
            return UpdateVerdict(refusal.reason, refusal.detail)
        if self._is_equivocation(update):
            slot = update.attested.beacon.slot
            return UpdateVerdict(Reason.EQUIVOCATION, f"two headers of slot {slot} are signed")
        return self._process_valid(update)

    def force(self, now: int) -> bool:
        """Apply the best update after a period without finality; return whether it was applied.

        This is the specification's forced update. It gives up finality for progress, so the service
        never calls it.
        """
        best = self.best
        if best is None or now <= self.finalized.beacon.slot + self.spec.period_slots:
            return False
        if best.finalized.beacon.slot <= self.finalized.beacon.slot:
            best = replace(best, finalized=best.attested)
        self._apply(best)
        self.best = None
        return True

    # validation ------------------------------------------------------------------------------

    def _check_trusting_period(self, now: int) -> None:
        age = now - self.finalized.beacon.slot
        require(
            age <= self.spec.max_age(now),
            Reason.TRUST_EXPIRED,
            f"the finalized header is {age} slots old: configure a recent trusted_root",
        )

    def _validate(self, update: Update, now: int) -> None:
        """Check everything the specification asserts of an update (validate_light_client_update).

        Raises:
            ForbiddenUpdate: a check fails.
        """
        spec, attested = self.spec, update.attested.beacon.slot
        participants = update.aggregate.participants
        require(
            len(update.aggregate.bits) == update.next_committee.size == spec.committee_size,
            Reason.MALFORMED,
            f"the committee does not have {spec.committee_size} members",
        )
        require(participants >= MIN_PARTICIPANTS, Reason.LOW_PARTICIPATION, "no member signed")
        spec.validate_header(update.attested, "attested header")
        require(now >= update.signature_slot, Reason.TOO_FAR_AHEAD, f"slot {update.signature_slot}")
        require(
            update.signature_slot > attested >= update.finalized.beacon.slot,
            Reason.MALFORMED,
            "slots are out of order",
        )
        signed_in, knows_next = spec.period(update.signature_slot), self.next is not None
        require(signed_in >= self.period, Reason.STALE, f"signed in period {signed_in}")
        require(
            signed_in <= self.period + knows_next,
            Reason.TOO_FAR_AHEAD,
            f"signed in period {signed_in}, "
            f"the committee of {self.period + knows_next} is the newest",
        )
        proves_committee = (
            not knows_next and update.has_committee and spec.period(attested) == self.period
        )
        require(
            attested > self.finalized.beacon.slot or proves_committee,
            Reason.STALE,
            f"slot {attested} is not after the finalized slot {self.finalized.beacon.slot}",
        )
        self._validate_finality(update)
        self._validate_committee(update)
        self._validate_signature(update, self.current if signed_in == self.period else self.next)

    def _validate_finality(self, update: Update) -> None:
        finalized, attested = update.finalized, update.attested.beacon
        if not update.has_finality:
            require(finalized.is_empty, Reason.BAD_PROOF, "finalized header without a branch")
            return
        leaf = bytes(32)
        if finalized.beacon.slot == 0:
            require(finalized.is_empty, Reason.BAD_PROOF, "finalized header of genesis")
        else:
            self.spec.validate_header(finalized, "finalized header")
            leaf = finalized.beacon.root()
        index = self.spec.indices(attested.slot).finalized_root
        valid = is_valid_branch(leaf, update.finality_branch, index, attested.state_root)
        require(valid, Reason.BAD_PROOF, "invalid finality branch")

    def _validate_committee(self, update: Update) -> None:
        committee, beacon = update.next_committee, update.attested.beacon
        if not update.has_committee:
            require(committee.is_empty, Reason.BAD_PROOF, "next committee without a branch")
            return
        if self.next is not None and self.spec.period(beacon.slot) == self.period:
            require(
                committee.raw == self.next.raw,
                Reason.WRONG_COMMITTEE,
                f"another committee for period {self.period + 1}",
            )
        index = self.spec.indices(beacon.slot).next_committee
        valid = is_valid_branch(committee.root, update.next_branch, index, beacon.state_root)
        require(valid, Reason.BAD_PROOF, "invalid branch of the next committee")

    def _validate_signature(self, update: Update, committee: SyncCommittee | None) -> None:
        assert committee is not None
        domain = self.spec.domain(update.signature_slot)
        message = sha256(update.attested.beacon.root() + domain)
        aggregate = update.aggregate
        try:
            good = self._decoded(committee).verify(aggregate.bits, message, aggregate.signature)
        except BadKey as error:
            raise ForbiddenUpdate(Reason.WRONG_COMMITTEE, str(error)) from error
        require(
            good,
            Reason.BAD_SIGNATURE,
            f"not signed by these {aggregate.participants} members of the committee of period "
            f"{self.spec.period(update.signature_slot)}",
        )

    def _decoded(self, committee: SyncCommittee) -> DecodedKeys:
        """Return a committee's decoded keys, cached for the current and the next committee."""
        keys = self._keys.get(committee.raw)
        if keys is None:
            in_use = {self.current.raw, self.next.raw if self.next else b""}
            self._keys = {raw: points for raw, points in self._keys.items() if raw in in_use}
            keys = self._keys[committee.raw] = DecodedKeys(committee.keys())
        return keys

    # state -----------------------------------------------------------------------------------

    def _is_equivocation(self, update: Update) -> bool:
        """Return whether two thirds signed another header of the same slot before."""
        if not supermajority(update.aggregate.participants, self.spec.committee_size):
            return False
        slot = update.attested.beacon.slot
        first = self._signed.setdefault(slot, update)
        if first.attested.beacon != update.attested.beacon:
            self.equivocation = Equivocation(first, update)
            return True
        while len(self._signed) > _REMEMBERED_SLOTS:
            del self._signed[min(self._signed)]
        return False

    def _process_valid(self, update: Update) -> UpdateVerdict:
        """Change the store by a valid update (process_light_client_update)."""
        spec, count = self.spec, update.aggregate.participants
        self._current_max_participants = max(self._current_max_participants, count)
        if self.best is None or _better(spec, update, self.best):
            self.best = update
        before, optimistic = self.finalized, False
        threshold = max(self._previous_max_participants, self._current_max_participants) // 2
        attested, final = update.attested.beacon.slot, update.finalized.beacon.slot
        if count > threshold and attested > self.optimistic.beacon.slot:
            self.optimistic, optimistic = update.attested, True
        proves_committee = (
            self.next is None
            and update.has_committee
            and update.has_finality
            and spec.period(final) == spec.period(attested)
        )
        if not supermajority(count, spec.committee_size):
            detail = f"{count} of {spec.committee_size} signed slot {attested}"
            return UpdateVerdict(Reason.LOW_PARTICIPATION, detail, optimistic=optimistic)
        if final > self.finalized.beacon.slot or proves_committee:
            self._apply(update)
            self.best = None
        return UpdateVerdict(finalized=self.finalized != before, optimistic=optimistic)

    def _apply(self, update: Update) -> None:
        """Adopt an update's finalized header (apply_light_client_update)."""
        committee = update.next_committee if update.has_committee else None
        slot = update.finalized.beacon.slot
        if self.next is None:
            self.next = committee
        elif self.spec.period(slot) == self.period + 1:
            self.current, self.next = self.next, committee
            self._previous_max_participants = self._current_max_participants
            self._current_max_participants = 0
        if slot > self.finalized.beacon.slot:
            self.finalized = update.finalized
            if slot > self.optimistic.beacon.slot:
                self.optimistic = update.finalized


def _better(spec: BeaconSpec, new: Update, old: Update) -> bool:
    """Return whether an update is better than another (is_better_update)."""

    def rank(update: Update) -> tuple[int, ...]:
        count, attested = update.aggregate.participants, update.attested.beacon.slot
        has_supermajority = supermajority(count, spec.committee_size)
        period_attested = spec.period(attested)
        has_relevant_committee = update.has_committee and period_attested == spec.period(
            update.signature_slot
        )
        finalized_in_period = (
            update.has_finality and spec.period(update.finalized.beacon.slot) == period_attested
        )
        minority_count = 0 if has_supermajority else count
        proofs = has_relevant_committee, update.has_finality, finalized_in_period
        return has_supermajority, minority_count, *proofs, count, -attested, -update.signature_slot

    return rank(new) > rank(old)
