"""Detect forged decisions: leaves that a contract carried out and that no view made.

Contracts log the event `Given` when a decision takes effect.

    Given(leaf, account, …) since the parent's cut ─▶ did a view make the leaf? ─ no ─▶ forged
    forged ─┬▶ votes revoke the key, and the committee generates another     rotation.py
            ├▶ the receiver owes the tokens or the bonus that it got         clearing/recovery.py
            ├▶ a credit is replaced by a credit of 0                         clearing/credit.py
            └▶ releases to the receiver are refused for a time               clearing/release.py

A thief with the group key can seal any leaf, but cannot put one into the agreed state. The first
version of the contracts does not log `Given`. `Standby` accepts only the members' votes, so its
leaves prove no theft. Anyone can leave more of them unspent than the state could remember.
"""

from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache

from keeper.chain.index.table import Table
from keeper.common.storage.codec import BigInt, Codec
from keeper.common.units import ChainId
from keeper.contracts.records.events import GIVEN_TOPIC, WORD_BYTES, address_at, unsigned
from keeper.contracts.records.vault import FINISHED_TOPIC, QUEUED_TOPIC, STOPPED_TOPIC
from keeper.settings.network import NetworkSpec

STATE_KEY = "forged"
"""Key of the forgeries in the agreed state. It is absent until there is one."""
BLOCK_RELEASES_S = 7 * 86_400
"""An account that received a forged credit or bonus gets no release for this long, which gives
operators time to investigate. An account that owes nothing can withdraw sooner without keepers."""
RECOVERY_S = 3_600
"""The same for an account that received tokens. They are collected again in less time."""
MAX_RECIPIENTS = 4_096
"""Maximum affected accounts that are tracked. Each costs the attacker a transaction."""
QUEUED_KEY = "forged queue"
"""Key in the agreed state of the forged transfers that wait in a vault's queue. Only `Given` names
their receivers, and tables drop it after one view."""
MAX_QUEUED = 1_024
"""Queued forged transfers remembered, the largest first. They take about 170 kB of the state."""
UNSPENT_KEY = "unspent"
"""Key in the agreed state of the unspent leaves: decisions that the rules stopped waiting for, but
that a contract still accepts."""
WITHOUT_EXPIRY = frozenset(
    {"Attestation", "BreakerChange", "Filled", "FlowOutcome", "Stay", "Stop", "Unfilled"}
)
"""Kinds of decisions that contracts accept for as long as the key is valid. `Stay` challenges a
withdrawal without keepers, and `Stop` vetoes a forged payment."""
MAX_UNSPENT = 4_096
"""Unspent leaves remembered, newest first. Relayers deliver nearly every decision, so there are
few; one that is used after it was forgotten causes a needless key rotation."""
_UNSPENT_CODEC = Codec[tuple[bytes, ...]](tuple[bytes, ...], blank=())
_decode_unspent = lru_cache(maxsize=8)(_UNSPENT_CODEC.decode)
_CODEC = Codec[Mapping[bytes, int]](Mapping[bytes, int], blank={})
_ADDRESS_BYTES = 20


@dataclass(frozen=True, slots=True)
class SealEffect:
    """The effect that a contract logged for a used leaf.

    Args:
        chain, contract, leaf: which decision, where.
        account: the receiver.
        epoch: the epoch whose key sealed it.
        source: the payer; zero if there is none.
        token, amount: the tokens moved. A bonus has no token, and its amount is in µUSD.
    """

    chain: ChainId
    contract: bytes
    leaf: bytes
    account: bytes
    epoch: int
    source: bytes
    token: bytes
    amount: BigInt


_QUEUED_CODEC = Codec[tuple[SealEffect, ...]](tuple[SealEffect, ...], blank=())


@dataclass(frozen=True, slots=True)
class Forgery:
    """The known forgeries.

    Args:
        new_effects: those that this view sees first, and those in `finished`.
        recipients: account → unix second until which nothing is released to it.
        queued: the transfers that still wait in a vault's queue.
        finished: the leaves of the transfers that a queue has paid since the parent's cut.
    """

    new_effects: tuple[SealEffect, ...] = ()
    recipients: Mapping[bytes, int] = field(default_factory=dict)
    queued: tuple[SealEffect, ...] = ()
    finished: frozenset[bytes] = frozenset()

    def has_arrived(self, effect: SealEffect, table: Table) -> bool:
        """Return whether a new effect's tokens have reached its receiver."""
        return effect.leaf in self.finished or not _was_queued(effect, table)

    def is_recent(self, account: bytes, now_s: int) -> bool:
        """Return whether an account received a forged decision within the last `RECOVERY_S`.

        Only the end of the account's block on releases is stored, so the last `RECOVERY_S` of a
        long block count too.
        """
        left = self.recipients.get(account, 0) - now_s
        return 0 < left <= RECOVERY_S or left > BLOCK_RELEASES_S - RECOVERY_S

    def is_new_at(self, chain: ChainId, contract: bytes | None) -> bool:
        """Return whether this view is the first to see some forgery at a contract."""
        return any((at.chain, at.contract) == (chain, contract) for at in self.new_effects)

    def encode(self) -> bytes:
        """Return the bytes for the agreed state; empty if no account is affected."""
        return _CODEC.encode(self.recipients) if self.recipients else b""

    def encode_queued(self) -> bytes:
        """Return the bytes of `queued` for the agreed state; empty if there is none."""
        return _QUEUED_CODEC.encode(self.queued) if self.queued else b""


def forgery_in(states: Mapping[str, bytes]) -> Forgery:
    """Return the forgeries that a snapshot's rule states remember. None of them is new."""
    return Forgery(
        recipients=_CODEC.decode(states.get(STATE_KEY, b"")),
        queued=_QUEUED_CODEC.decode(states.get(QUEUED_KEY, b"")),
    )


def unspent_in(states: Mapping[str, bytes]) -> tuple[bytes, ...]:
    """Return the unspent leaves among a snapshot's rule states, the newest first."""
    return _decode_unspent(states.get(UNSPENT_KEY, b""))


def advance(
    previous: Forgery,
    network: NetworkSpec,
    tables: Mapping[ChainId, Table],
    legitimate: Iterable[bytes],
    now_s: int,
    replaying: Collection[ChainId] = (),
) -> Forgery:
    """Return the known forgeries after a view.

    Args:
        previous: those of the parent.
        network: the contents of network.json.
        tables: each chain's events. Their `finished` part has those since the parent's cut.
        legitimate: leaves that consensus decided and that contracts may still accept. Read only if
            needed.
        now_s: the view's time.
        replaying: chains that may execute past decisions again, after reverting final blocks.
    """
    effects = [
        effect
        for chain, table in sorted(tables.items())
        if chain not in replaying
        for effect in logged_effects(chain, table)
        if effect.contract != network.chain(chain).contract("Standby")
    ]
    known = frozenset(legitimate if effects else ())
    forged = tuple(effect for effect in effects if effect.leaf not in known)
    queued, finished = _queue(previous.queued, forged, tables)
    forged = tuple(dict.fromkeys((*forged, *finished)))
    recipients = {account: until for account, until in previous.recipients.items() if until > now_s}
    for effect in forged:
        until = now_s + (RECOVERY_S if effect.token.strip(b"\0") else BLOCK_RELEASES_S)
        recipients[effect.account] = max(until, recipients.get(effect.account, 0))
    latest = sorted(recipients.items(), key=lambda row: (-row[1], row[0]))[:MAX_RECIPIENTS]
    return Forgery(forged, dict(sorted(latest)), queued, frozenset(at.leaf for at in finished))


def largest_first[Payment](
    payments: Iterable[Payment], size: Callable[[Payment], tuple[Hashable, int]]
) -> list[Payment]:
    """Return each token's largest payment, then each token's second largest, and so on.

    `size` gives a payment's token and amount. The order needs no price, and is stable.
    """
    counts, ranked = Counter[Hashable](), list[tuple[int, Payment]]()
    for payment in sorted(payments, key=lambda payment: -size(payment)[1]):
        token = size(payment)[0]
        counts[token] += 1
        ranked.append((counts[token], payment))
    return [payment for _, payment in sorted(ranked, key=lambda row: row[0])]


def _was_queued(effect: SealEffect, table: Table) -> bool:
    return table.get(effect.contract, QUEUED_TOPIC, effect.leaf, effect.source) is not None


def _queue(
    queued: Iterable[SealEffect], forged: Iterable[SealEffect], tables: Mapping[ChainId, Table]
) -> tuple[tuple[SealEffect, ...], tuple[SealEffect, ...]]:
    """Return the forged transfers that wait in a queue, and those that it has just paid."""
    new = [effect for effect in forged if _was_queued(effect, tables[effect.chain])]
    waiting, finished = list[SealEffect](), list[SealEffect]()
    for at in (*queued, *new):
        table = tables.get(at.chain)
        if table is not None and table.get(at.contract, FINISHED_TOPIC, at.leaf) is not None:
            finished.append(at)
        elif table is None or table.get(at.contract, STOPPED_TOPIC, at.leaf) is None:
            waiting.append(at)
    waiting = largest_first(waiting, lambda at: ((at.chain, at.token), at.amount))
    return tuple(waiting[:MAX_QUEUED]), tuple(finished)


def with_unspent(states: Mapping[str, bytes], given_up: Sequence[bytes]) -> bytes:
    """Return the encoded unspent leaves after the rules have given up some more."""
    if not given_up:
        return states.get(UNSPENT_KEY, b"")
    return _UNSPENT_CODEC.encode(
        tuple(dict.fromkeys((*given_up, *unspent_in(states))))[:MAX_UNSPENT]
    )


def logged_effects(chain: ChainId, table: Table) -> Iterator[SealEffect]:
    """Yield the effects of all decisions since the parent's cut, forged or not."""
    for event, rows in sorted(table.finished.items()):
        if event[_ADDRESS_BYTES:] != GIVEN_TOPIC:
            continue
        for (leaf, account), (_, data) in sorted(rows.items()):
            place = (chain, event[:_ADDRESS_BYTES], leaf, account, unsigned(data, 0))
            yield SealEffect(
                *place, data[WORD_BYTES : 2 * WORD_BYTES], address_at(data, 2), unsigned(data, 3)
            )
