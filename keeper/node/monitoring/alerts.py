"""The table of all alert kinds, with their urgency and wording.

A source supplies the kind, subject, cause and remedy. Titles and resolution messages are defined
here, so that the dashboard, notifications and commands agree. A title has at most 26
characters, to fit on a phone. The kinds are released as Prometheus labels.

The guard protects the owner's positions: below an account's trigger (a health factor) it starts a
rescue, such as a repayment.
"""

import math
from dataclasses import dataclass
from enum import StrEnum

from keeper.common.condition import Remedy as Remedy


class Urgency(StrEnum):
    """The severity of an alert or status. `BY_URGENCY` lists them from most to least urgent.

    `ACT` needs the operator now, and `SOON` is a warning.
    """

    FINE = "fine"
    INFO = "info"
    UNKNOWN = "unknown"
    SOON = "soon"
    ACT = "act"


BY_URGENCY = (Urgency.ACT, Urgency.SOON, Urgency.UNKNOWN, Urgency.INFO, Urgency.FINE)


@dataclass(frozen=True, slots=True)
class AlertKind:
    """One kind of alert.

    Args:
        urgency: its urgency. INFO alerts appear only in the history.
        title: the headline while it is the most urgent alert.
        resolved: the message when it is resolved.
        max_resolve_delay_s: the longest time that a flapping alert must be absent before it is
            resolved.
        raise_after_s: how long it must last before it is announced, to ignore brief faults. It is
            shorter for conditions that have already lasted when they are first detected.
    """

    urgency: Urgency
    title: str
    resolved: str
    max_resolve_delay_s: float = 600.0
    raise_after_s: float = 6.0


ALERT_KINDS = {
    "starting": AlertKind(Urgency.UNKNOWN, "Your keeper is starting.", "Your keeper has started"),
    "tombstoned": AlertKind(Urgency.ACT, "Your bond was slashed.", "The keeper has a bond again"),
    "disk": AlertKind(Urgency.ACT, "The disk is full.", "The disk has free space again"),
    "unwritten": AlertKind(
        Urgency.ACT, "Database writes fail.", "The database can be written again"
    ),
    "stolen": AlertKind(
        Urgency.ACT, "The group key is stolen.", "The group key was replaced", raise_after_s=3.0
    ),
    "rule": AlertKind(Urgency.ACT, "A decision rule fails.", "Every decision rule works again"),
    "conservation": AlertKind(
        Urgency.ACT, "Funds do not add up.", "The accounting checks pass again", raise_after_s=15.0
    ),
    "coins_unmoved": AlertKind(
        Urgency.ACT, "Bitcoin has not moved.", "No bitcoin is overdue under the previous key"
    ),
    "component": AlertKind(
        Urgency.ACT, "A component has failed.", "The component works again", raise_after_s=0.0
    ),
    "quorum": AlertKind(Urgency.ACT, "Consensus has no quorum.", "Consensus has a quorum again"),
    "chain": AlertKind(
        Urgency.ACT, "A chain cannot be read.", "The chain is read again", raise_after_s=3.0
    ),
    "chain_behind": AlertKind(
        Urgency.ACT,
        "Chain indexing lags.",
        "Chain indexing has caught up",
        raise_after_s=0.0,
    ),
    "halted": AlertKind(Urgency.ACT, "The network has halted.", "Enough members vote again"),
    "gas": AlertKind(Urgency.ACT, "Your keeper lacks gas.", "There is gas again"),
    "signer": AlertKind(Urgency.ACT, "The signer is failing.", "Transactions are signed again"),
    "funds": AlertKind(Urgency.ACT, "A guard lacks funds.", "The guard has funds again"),
    "floor": AlertKind(  # the released name; the account is below its trigger
        Urgency.ACT, "An account is in danger.", "The account is above its trigger again"
    ),
    "overdue": AlertKind(
        Urgency.ACT, "A rescue is overdue.", "The rescue has ended", raise_after_s=0.0
    ),
    "slow_rescue": AlertKind(
        Urgency.ACT, "A rescue is slow.", "The slow transfer has ended", raise_after_s=0.0
    ),
    "duty": AlertKind(
        Urgency.ACT, "A duty cannot be filled.", "The duties can be filled", raise_after_s=10.0
    ),
    "duty_late": AlertKind(
        Urgency.ACT, "A standby fill is late.", "No standby fill is late", raise_after_s=0.0
    ),
    "delta": AlertKind(
        Urgency.ACT, "A pair has an open delta.", "The pair needs no order", raise_after_s=10.0
    ),
    "uneven": AlertKind(
        Urgency.SOON,
        "A pair is uneven.",
        "The pair is even again",
        raise_after_s=10.0,
    ),
    "carry": AlertKind(Urgency.SOON, "The carry is negative.", "The carry is positive again"),
    "limit": AlertKind(
        Urgency.ACT, "A daily limit is used up.", "The daily limit is available again"
    ),
    "unread": AlertKind(
        Urgency.ACT, "An account cannot be read.", "The account is read again", raise_after_s=0.0
    ),
    "unmined": AlertKind(
        Urgency.ACT, "Transactions are stuck.", "No transaction is stuck", raise_after_s=0.0
    ),
    # Shown on the page and never raised: the owner gets one message, when the rescue has worked.
    "rescuing": AlertKind(
        Urgency.SOON, "A rescue is under way.", "The rescue has ended", raise_after_s=math.inf
    ),
    # Shown for a day and never raised, because the liquidation has a message of its own.
    "liquidated": AlertKind(
        Urgency.SOON, "An account was liquidated.", "A day has passed", raise_after_s=math.inf
    ),
    "unprotected": AlertKind(
        Urgency.SOON, "An account is unprotected.", "The account can be rescued", raise_after_s=15.0
    ),
    "degraded": AlertKind(
        Urgency.SOON,
        "Protection is reduced.",
        "Protection is no longer reduced",
        raise_after_s=20.0,
    ),
    "stuck": AlertKind(Urgency.SOON, "Your keeper is behind.", "Your keeper keeps up again"),
    "unsealed": AlertKind(Urgency.SOON, "No views are sealed.", "Views are sealed again"),
    "seal_gap": AlertKind(Urgency.SOON, "Sealing falls behind.", "Sealing has caught up"),
    # Consensus did not include the keeper's bid commitments in their auction rounds.
    "uncertified": AlertKind(Urgency.SOON, "Your bids come too late.", "Bids are certified again"),
    # The keeper missed a key ceremony and is excluded from the next one.
    "barred": AlertKind(Urgency.SOON, "Your keeper is barred.", "Your keeper is no longer barred"),
    "ceremony": AlertKind(Urgency.SOON, "A key ceremony is stuck.", "The key ceremony has ended"),
    "coins_stranded": AlertKind(
        Urgency.SOON, "Bitcoin cannot be spent.", "No bitcoin is under a retired key"
    ),
    "address": AlertKind(Urgency.SOON, "Your address has changed.", "The address is right again"),
    "behind": AlertKind(Urgency.SOON, "Your keeper ranks last.", "Your keeper competes again"),
    "outdated": AlertKind(
        Urgency.SOON, "A new release is needed.", "The release supports the rule set again"
    ),
    "slow": AlertKind(Urgency.SOON, "Your keeper is too slow.", "Your keeper is fast enough again"),
    "leaving": AlertKind(
        Urgency.SOON, "Your keeper is leaving.", "Your keeper is no longer leaving"
    ),
    "clock": AlertKind(Urgency.SOON, "Your clock is wrong.", "The clock is right again"),
    "little_gas": AlertKind(Urgency.SOON, "Gas runs low.", "There is enough gas again"),
    "little_disk": AlertKind(Urgency.SOON, "Disk space is low.", "The disk has free space again"),
    "endpoint": AlertKind(Urgency.SOON, "An RPC endpoint fails.", "The endpoint works again"),
    "venue": AlertKind(Urgency.SOON, "A venue has an error.", "The venue works again"),
    "breaker": AlertKind(
        Urgency.SOON, "A breaker has tripped.", "The breaker has been reset", raise_after_s=3.0
    ),
    "policy": AlertKind(Urgency.SOON, "A policy fails.", "The policy works again"),
    "last_spare": AlertKind(
        Urgency.SOON,
        "No member can fail now.",
        "The network tolerates a failure again",
        raise_after_s=20.0,
    ),
    "notify": AlertKind(Urgency.SOON, "Messages do not arrive.", "Messages arrive again"),
    "policy_settings": AlertKind(
        Urgency.SOON, "New settings are refused.", "The new settings are in use"
    ),
    "votes": AlertKind(Urgency.INFO, "A keeper does not vote.", "The keeper votes again"),
    "member": AlertKind(Urgency.INFO, "A keeper is unreachable.", "The keeper is back"),
}
_IN_DANGER = ("unread", "floor", "funds", "limit", "overdue", "slow_rescue", "rescuing", "delta")
_NO_VIEWS = ("quorum", "halted", "stuck")
HIDDEN_BY: dict[str, tuple[str, ...]] = {
    "endpoint": ("chain",),
    "chain_behind": ("chain",),
    "gas": ("chain",),
    "little_gas": ("gas", "chain"),
    "little_disk": ("disk",),
    **dict.fromkeys(_IN_DANGER, ("unread",)),
    "unprotected": _IN_DANGER,
    "uneven": _IN_DANGER,
    "degraded": (*_IN_DANGER, "unprotected", "uneven"),
    "halted": _NO_VIEWS,
    "stuck": _NO_VIEWS,
    "last_spare": _NO_VIEWS,
    "unsealed": _NO_VIEWS,
    "seal_gap": (*_NO_VIEWS, "unsealed"),
    "votes": ("member",),
}
"""By kind, the kinds that take its place for the same subject. While one of them is present, the
absence of the alert is no sign of its end. The kind `starting` hides all others in this way."""

_INVESTIGATE = Remedy("Look for the cause:", "keeper doctor")
_WAIT = {
    "starting": Remedy("Wait for it. If this lasts, look for the cause:", "keeper doctor"),
    "rescuing": Remedy("The guard is acting, and raises an alert if the rescue is late."),
}


@dataclass(frozen=True, slots=True)
class Alert:
    """One current problem.

    Args:
        kind: a key of `ALERT_KINDS`.
        about: the chain, account or keeper; empty if there is only one.
        cause: a clause with the values: "chain 1 has made no block for 40 s".
        remedies: the operator's remedies; see `steps` for an alert without any.
        venue: an account's venue, if its address has several accounts.
    """

    kind: str
    about: str
    cause: str
    remedies: tuple[Remedy, ...] = ()
    venue: str = ""

    @property
    def subject(self) -> str:
        """`about`, with the venue if there is one."""
        return f"{self.about} at {self.venue}" if self.venue else self.about

    @property
    def key(self) -> str:
        """The identity of the alert, which stays the same while its values change."""
        return f"{self.kind} {self.subject}".strip()

    @property
    def labels(self) -> tuple[str, str]:
        """Its labels in `keeper_trouble`. They omit the venue, because rules match the address."""
        return self.kind, self.about

    @property
    def steps(self) -> tuple[Remedy, ...]:
        """Its remedies, or the default for an alert that has none."""
        return self.remedies or (_WAIT.get(self.kind, _INVESTIGATE),)

    @property
    def definition(self) -> AlertKind:
        """Its entry in `ALERT_KINDS`."""
        return ALERT_KINDS[self.kind]
