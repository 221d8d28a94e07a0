"""Describe a decision that has not taken effect as pending work."""

from collections.abc import Hashable, Mapping

from keeper.common.condition import Remedy
from keeper.common.pending_work import CHECK_ENDPOINTS, READ_S, PendingWork
from keeper.contracts.records.vault import WithdrawRequest
from keeper.snapshot.decision_fields import ReleaseFields, fields_of
from keeper.snapshot.decisions import Decision

DECISION_USED = ": decision used"
TASK_DONE = "awards: task is done"
EXPIRED = ": decision expired"
NEEDLESS = (
    DECISION_USED,
    TASK_DONE,
    "bonds: punished already",
    "breaker: old nonce",
    "committee: no such key",
    "committee: not the next epoch",
    "committee: proposed already",
    "escrow: flow is settled",
    "intents: order is not open",
    "perps: a newer request is open",
    "standby: claimed already",
    "standby: not locked",
    "vault: no exit under way",
    "vault: no such request",
    "vault: not about this exit",
    "vault: nothing queued",
    "vault: wrong exit",
)
"""Endings of revert reasons that are not failures: another member has relayed the decision, or its
subject has ended or was replaced."""
_WITHDRAWAL = "withdrawal"
_NAMES = {"Release": _WITHDRAWAL, "Credit": "credit", "Transfer": "transfer between accounts"}
_BREAKER = Remedy("See when the breaker resets:", "keeper audit breaker explain")
_WAIT = Remedy(
    "Its owner can wait for that time, or use `keeper trade account exit` if the account has no"
    " positions or debts."
)
_OWNER = Remedy(
    "Its owner sees the reason in `keeper trade account show`, and can take a large amount in parts"
    " with `keeper trade intent withdraw`."
)


def withdrawal_id(release: Decision) -> Hashable:
    """Return the id of the request that a release answers. All its releases share it."""
    fields = fields_of(release, ReleaseFields)
    return release.contract, fields.account, fields.token, fields.nonce


def work_id(decision: Decision, failed: Mapping[object, Hashable]) -> Hashable:
    """Return the id of a new decision's work.

    `failed` has the ids of the refused decisions that have just expired, by chain and order.
    """
    if decision.kind == "Release":
        return withdrawal_id(decision)
    return failed.get((decision.chain, decision.order), decision.leaf)


def decision_work(decision: Decision, key: Hashable, expected_s: float, cause: str) -> PendingWork:
    """Return the work of a decision. `cause` is its last refusal."""
    remedy = CHECK_ENDPOINTS
    if "breaker: " in cause:
        remedy = _OWNER if decision.kind == "Release" else _BREAKER
    account = decision.fields[0] if decision.kind in _NAMES else b""
    return PendingWork(
        name=_NAMES.get(decision.kind, f"decision {decision.kind}"),
        chain=decision.chain,
        id=key,
        expected_s=expected_s,
        cause=cause,
        about=account if isinstance(account, bytes) else b"",
        remedy=remedy,
    )


def unanswered_withdrawal(request: WithdrawRequest, cause: str, *, is_blocked: bool) -> PendingWork:
    """Return the work of a final request that has had no release. A blocked one is overdue."""
    work = lapsed_withdrawal(request)._replace(cause=cause)
    return work._replace(remedy=_WAIT) if is_blocked else work._replace(expected_s=READ_S)


def lapsed_withdrawal(request: WithdrawRequest) -> PendingWork:
    """Return the work of a request whose release has expired. It is overdue already."""
    return PendingWork(
        name=_WITHDRAWAL,
        chain=request.chain,
        id=(request.vault, request.account, request.token, request.nonce),
        expected_s=0,
        about=request.account,
        remedy=_OWNER,
    )
