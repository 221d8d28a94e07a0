"""List the bounds between a chain or a peer and a member's action, and how each is checked.

A bound that somebody else can fill has a paragraph "Flood:" in its docstring. It says who can fill
the bound at what cost, and what is dropped first. A bound's name is `module:CONSTANT`.
"""

import ast
import re
from collections.abc import Iterator
from dataclasses import fields
from itertools import pairwise
from typing import NamedTuple

from p2p.port import Limits
from tests.support.shared_data import ROOT

SOURCES = (
    "keeper/bridges",
    "keeper/chain/index",
    *(f"keeper/network/{name}" for name in ("duties", "epoch", "runners", "status", "sync")),
    "keeper/snapshot",
    "keeper/transactions/lifecycle.py",
    "keeper/web/server.py",
    "p2p",
)
LIMITS = "p2p.port.Limits"
_BOUND = re.compile(r"MAX|_SIZE$|KEPT$|PLACES|_PER_ORIGIN$")
_NO_COUNT = re.compile(r"_(S|MS|NS|PPM|UUSD|CACHE_SIZE)$|^_")
"""Times, rates and amounts count no entries, and a full cache drops no work."""

_DUTIES, _RUNNERS = "keeper.network.duties", "keeper.network.runners"
_CLEARING, _AUCTION = "keeper.snapshot.clearing", "keeper.snapshot.competition"
_REPORTS, _SETTLEMENT = "keeper.snapshot.reports", "keeper.snapshot.settlement"


class Lowered(NamedTuple):
    """One run of the checker. `alert` is the kind that names the bound, if it may cost a user."""

    bound: str
    value: int
    flood: str
    alert: str = ""

    @property
    def name(self) -> str:
        """Identifies the run."""
        return f"{self.bound} beside {self.flood}"


FLOODED = (
    Lowered("keeper.chain.index.observation:MAX_ORDERS", 3, "dust orders"),
    Lowered("keeper.chain.index.observation:MAX_ORDERS", 3, "all floods on the chains"),
    Lowered("keeper.snapshot.quotes.rule:MAX_PER_VIEW", 2, "mixed orders"),
    Lowered(f"{_DUTIES}.due_calls.schedule:BATCH_SIZE", 5, "mixed orders"),
    Lowered(f"{_DUTIES}.due_calls.venue:MAX_UNPAID", 2, "unpaid orders"),
    Lowered("keeper.transactions.lifecycle:MAX_IN_FLIGHT", 2, "small stops"),
    Lowered("keeper.transactions.lifecycle:MAX_IN_FLIGHT", 2, "reached stops"),
    Lowered(f"{_DUTIES}.batches:MAX_CALLS", 2, "withdrawals"),
    Lowered(f"{_REPORTS}.events:MAX_LOGS", 40, "junk logs"),
    Lowered(f"{_REPORTS}.member:MAX_REPORT_BYTES", 700, "requests for credit"),
    Lowered(f"{_REPORTS}.member:MAX_REPORT_BYTES", 700, "small margin calls", "answers_full"),
    Lowered(f"{_REPORTS}.member:MAX_REPORT_BYTES", 700, "settlements", "answers_full"),
    Lowered(f"{_REPORTS}.facts:MAX_ANSWERS", 6, "small margin calls", "answers_full"),
    Lowered(f"{_REPORTS}.facts:MAX_CONFIRMED", 6, "newcomers"),
    Lowered("keeper.snapshot.bounds:MAX_EVALUATED", 6, "requests for credit"),
    Lowered(f"{_CLEARING}.credit:MAX_PER_VIEW", 3, "requests for credit"),
    Lowered(f"{_CLEARING}.release:MAX_PER_VIEW", 2, "withdrawals"),
    Lowered(f"{_AUCTION}.tasks.task:MAX_TASKS", 4, "small margin calls"),
    Lowered(f"{_AUCTION}.bids:MAX_BIDS", 3, "small margin calls"),
    Lowered(f"{_AUCTION}.award:MAX_AWARDS_PER_VIEW", 2, "small margin calls"),
    Lowered("p2p.transport.gossip_router:SEEN_PER_ORIGIN", 8, "old gossip"),
    Lowered("p2p.transport.hardening:MAX_CONCURRENT_HANDSHAKES", 4, "unfinished handshakes"),
    Lowered(f"{LIMITS}:followers", 1, "idle followers"),
    Lowered(f"{LIMITS}:follower_requests_at_once", 1, "unfinished requests"),
    Lowered("keeper.web.server:MAX_CLIENTS", 4, "idle HTTP clients"),
)


def _names(*lines: str) -> tuple[str, ...]:
    """Return the bounds of lines such as "module FIRST SECOND"."""
    return tuple(f"{module}:{name}" for module, *names in map(str.split, lines) for name in names)


NOT_FLOODED = {
    "It is a frozen rule that delays small entries, and limits.md gives the delay.": (
        _names(
            f"{_CLEARING}.exit_challenge MAX_PER_VIEW",
            f"{_CLEARING}.transfer MAX_PER_VIEW",
            f"{_AUCTION}.orders MAX_TASKS MAX_EVALUATED MAX_PASSED MAX_OPEN",
            f"{_AUCTION}.duties PLACES MAX_EVALUATED",
            f"{_SETTLEMENT}.attest MAX_PER_VIEW",
            f"{_SETTLEMENT}.flow MAX_FLOWS MAX_EVALUATED_FLOWS MAX_PER_VIEW",
            f"{_SETTLEMENT}.flow_sample MAX_LARGEST",
        )
    ),
    "Each entry needs locked funds, and a request that is refused loses nothing.": _names(
        f"{_AUCTION}.duties MAX_OPEN",
        f"{_SETTLEMENT}.openings MAX_OPENINGS",
        f"{_SETTLEMENT}.reductions MAX_COUNTED_CLOSES",
    ),
    "Each entry is a payment on Bitcoin, and a full queue raises `backlog` or `overdue_work`.": (
        _names(
            f"{_CLEARING}.balances MAX_LEDGER_TRANSFERS",
            f"{_SETTLEMENT}.bitcoin MAX_PAYMENTS",
        )
    ),
    "Each entry locks a bond for two weeks, and a keeper that is left out pays no fine.": _names(
        f"{_AUCTION}.auction MAX_BIDDERS MAX_REVEALS_PER_VIEW",
        f"{_AUCTION}.turns MAX_UNBACKED",
        "keeper.chain.index.observation MAX_SEEN",
        "p2p.transport.gossip_router MAX_ORIGINS",
    ),
    "It bounds the same list as a flooded bound.": _names(
        f"{_DUTIES}.due_calls.call MAX_SENT_FIRINGS MAX_SENT_FILLS",
        f"{LIMITS} connections",
    ),
    "It needs a stopped feed or an insolvent pool, and the largest positions come first.": _names(
        f"{_DUTIES}.due_calls.wind_down MAX_LISTED",
        f"{_AUCTION}.tasks.deleveraging MAX_TASKS MAX_HEDGES",
    ),
    "It bounds a keeper's optional trade, and an order that is left out is refunded or expires.": (
        _names(
            f"{_RUNNERS}.filling.early MAX_ORDERS",
            f"{_RUNNERS}.filling.orders MAX_ORDERS",
            f"{_RUNNERS}.filling.runner MAX_ORDERS MAX_BIDS",
            f"{_RUNNERS}.standby.bids MAX_BIDS",
            f"{_RUNNERS}.standby.orders MAX_WATCHED",
        )
    ),
    "The floods' network has no bridge. A test of the relayer lowers it, and the smallest wait.": (
        _names("keeper.bridges.backlog MAX_SERVED MAX_WAITING")
    ),
    "Only an alert about the smallest requests is left out, and their owners see the reason.": (
        _names("keeper.network.status.pending_work MAX_JUDGED")
    ),
    "What is left out is served in turn, or fetched again.": _names(
        f"{_CLEARING}.pools.borrowing MAX_CHARGED",
        f"{_RUNNERS}.standby.payouts MAX_RETRIES",
        "keeper.network.epoch.records MAX_ASKED",
        "keeper.snapshot.archive MAX_REQUESTED",
    ),
    "What is left out is a detail of a display, or a peer's history.": _names(
        f"{_RUNNERS}.filling.expired MAX_COUNTED",
        f"{_RUNNERS}.filling.deliveries MAX_ORDERS",
        "keeper.network.status.snapshots MAX_SEARCHED",
        "keeper.snapshot.queries.outcomes MAX_REMEMBERED",
        "keeper.web.server MAX_STREAMS",
        "p2p.scoring MAX_SCORED_PEERS",
        "p2p.transport.hardening MAX_SOURCES",
    ),
}
"""Reason → the bounds that somebody else can fill, and that the checker does not lower."""

NOT_FILLABLE = {
    "It limits one message, record or number, whose sender alone is refused.": _names(
        "keeper.bridges.ccip.config_checks MAX_RESPONSE_BYTES",
        "keeper.bridges.limits MAX_TASK_BYTES",
        "keeper.bridges.sections MAX_DECIMALS",
        "keeper.bridges.shipments MAX_PAYLOAD",
        "keeper.chain.index.observation MAX_HEADS MAX_PRICES MAX_FEEDS MAX_ABSENT",
        "keeper.chain.index.observation MAX_BOOKS MAX_ROUNDS MAX_APPROVALS",
        "keeper.network.epoch.state_transfer MAX_PARTS",
        "keeper.network.sync.owners MAX_PAGES",
        f"{_AUCTION}.bids MAX_PRICE MAX_REVEAL_BYTES MAX_COMMIT_BYTES",
        f"{_AUCTION}.track_records MAX_WEIGHT",
        "keeper.snapshot.decisions MAX_NONCE",
        "keeper.snapshot.holdings MAX_LEG",
        f"{_REPORTS}.member MAX_LIMIT",
        f"{_SETTLEMENT}.deliverable MAX_AMOUNT",
        "keeper.web.server MAX_BODY",
        "p2p.addresses ADDRESSES_MAX RECORDS_MAX",
        "p2p.frost.batch MAX_DIGESTS",
        "p2p.frost.batch_messages MAX_FRAME",
        "p2p.frost.keys MAX_SIGNERS",
        "p2p.frost.messages MAX_FRAME",
        "p2p.frost.transcript MAX_FRAME",
        "p2p.relay MAX_REPORTED",
        "p2p.transport.gossip MAX_SUBSCRIPTIONS_PER_RPC",
        "p2p.transport.gossip_control ENTRIES_MAX ID_MAX MAX_IDS MAX_IDONTWANT_IDS",
        "p2p.wire MAX_FRAME MAX_PAYLOAD MAX_BODY MAX_MEMBERS MAX_CERTIFICATES MAX_BLOCKS MAX_HEADS",
        f"{LIMITS} frame_bytes gossip_bytes request_bytes response_bytes",
    ),
    "Each peer or account has its own, and can fill no other.": _names(
        "keeper.bridges.origin MAX_EARLY_FRAMES",
        f"{_DUTIES}.due_calls.orders MAX_FILLS",
        "keeper.network.status.snapshots MAX_ACCOUNTS_PER_OWNER",
        "keeper.snapshot.queries.account_basis MAX_FLOW_LEGS",
        "keeper.snapshot.bounds MAX_PER_ACCOUNT",
        f"{_AUCTION}.tasks.close_plan MAX_STEPS MAX_HALVINGS",
        f"{_AUCTION}.tasks.task MAX_LEGS",
        "p2p.consensus.liveness MAX_REQUESTS",
        "p2p.consensus.wal MAX_EVIDENCE_PER_MEMBER",
        "p2p.frost.ceremony MAX_RESTARTS",
        "p2p.frost.nonces MAX_PRECOMPUTED_NONCES",
        "p2p.frost.signer MAX_EARLY_REQUESTS",
        "p2p.relay REPLAY_WINDOW_SIZE",
        "p2p.transport.gossip_router MAX_DECLINED MAX_ASKED MAX_REPLAYED",
        f"{LIMITS} frames_burst bytes_burst requests_burst requests_at_once connects_burst",
        f"{LIMITS} queue_frames inbox_frames inbox_bytes connections_per_peer",
    ),
    "Only the committee's members, or the time, add its entries.": _names(
        "keeper.chain.index.audit_loop MAX_WAITING MAX_DEPTH",
        f"{_DUTIES}.bitcoin_payments MAX_QUEUED_FRAMES",
        f"{_DUTIES}.false_heads MAX_QUEUED_REPORTS",
        f"{_DUTIES}.relayer MAX_UNSEALED_VIEWS",
        f"{_DUTIES}.slashing MAX_QUEUED_EVIDENCE",
        "keeper.network.epoch.ceremony MAX_QUEUED_FRAMES",
        "keeper.network.epoch.derivation_thread MAX_ENTRIES",
        "keeper.network.epoch.final_state MAX_PENDING MAX_DERIVING_BEHIND MAX_EARLY_SEALS",
        "keeper.network.epoch.reveals MAX_FETCHED",
        "keeper.network.epoch.session MAX_QUEUED_OBSERVATIONS",
        f"{_RUNNERS}.auction.bid_pool ROUNDS_KEPT MAX_VIEWS_AHEAD",
        "keeper.network.status.snapshots MAX_UNSEALED",
        "keeper.network.status.vault_balances MAX_WAITING",
        "keeper.snapshot.application STATES_KEPT DERIVED_KEPT MISSING_KEPT",
        f"{_CLEARING}.readings MAX_SAMPLES",
        f"{_CLEARING}.pools.share_price MAX_SAMPLES",
        f"{_AUCTION}.payout MAX_PER_VIEW MAX_WAITING MAX_FORMER_MEMBERS",
        f"{_AUCTION}.rounds MAX_REVEALING",
        f"{_REPORTS}.agreement MAX_LAG_VIEWS",
        "p2p.consensus.catch_up MAX_SYNC_VIEWS",
        "p2p.consensus.journal NOTES_KEPT FLUSH_BATCH_SIZE",
        "p2p.consensus.messages MAX_RELAYING_COMMITTEE",
        "p2p.consensus.observations TICKS_KEPT",
        "p2p.consensus.state VIEWS_KEPT",
        "p2p.frost.batch MAX_EARLY_JOBS",
        "p2p.frost.signlock LOCKS_KEPT",
        "p2p.rebroadcast MAX_FACTS",
        "p2p.relay MAX_RELAYS",
        "p2p.service MAX_BATCH MAX_FIRST_VOTE_TIMES",
    ),
    "Only the governor's chains and markets, or a stolen group key, add its entries.": _names(
        f"{_CLEARING}.breakers MAX_PER_VIEW",
        f"{_CLEARING}.heartbeat MAX_PER_VIEW",
        f"{_CLEARING}.pools.pool_credit MAX_PER_VIEW",
        f"{_CLEARING}.readings MAX_PAUSED",
        f"{_CLEARING}.veto MAX_PER_VIEW",
        "keeper.snapshot.forgery MAX_RECIPIENTS MAX_QUEUED MAX_UNSPENT",
        "keeper.snapshot.committee.rotation MAX_PER_VIEW",
    ),
    "Its entries have passed an earlier bound, which chooses them, or have cost a penalty.": _names(
        f"{_DUTIES}.due_calls.payouts MAX_SETTLED",
        f"{_CLEARING}.backoff MAX_TRACKED",
        f"{_AUCTION}.open_awards MAX_VOIDS_PER_VIEW",
        f"{_AUCTION}.penalties MAX_PENALTIES_PER_VIEW",
        f"{_AUCTION}.rebates MAX_PER_VIEW",
        f"{_AUCTION}.tasks.standing_bids MAX_STANDING",
        f"{_AUCTION}.state MAX_MERGED_CHARGES",
        f"{_AUCTION}.tasks.task_size MAX_RATES",
        "keeper.snapshot.derive MAX_DECISIONS",
        "keeper.snapshot.outstanding MAX_REPEATED_AWARDS",
        "keeper.snapshot.committee.rotation MAX_EXCLUDED",
    ),
    "It counts this keeper's own attempts or acts.": _names(
        "keeper.bridges.relayer MAX_DOUBLINGS",
        f"{_DUTIES}.used_leaves MAX_QUERIES",
        "keeper.network.epoch.catch_up MAX_ROUNDS",
        "keeper.network.epoch.final_state MAX_POLLS MAX_BACKOFF_FACTOR MAX_FETCHES",
        "keeper.network.epoch.manager MAX_RECORD_ATTEMPTS",
        "keeper.network.epoch.next_committee MAX_SEARCHES",
        "keeper.network.epoch.rest MAX_REST_TICKS",
        "keeper.network.epoch.state_transfer MAX_REFUSALS",
        f"{_RUNNERS}.auction.bidder MAX_ROUNDS",
        f"{_RUNNERS}.auction.predictions MAX_REMEMBERED",
        f"{_RUNNERS}.deleverage MAX_TASKS",
        f"{_RUNNERS}.filling.deliveries MAX_TRIES",
        f"{_RUNNERS}.filling.early MAX_SETTLED",
        f"{_RUNNERS}.routing.runner MAX_ACTS",
        f"{_RUNNERS}.standby.bids MAX_OFFERS",
        f"{_RUNNERS}.standby.loan_chain MAX_SENDING",
        f"{_CLEARING}.backoff MAX_DOUBLINGS",
        f"{_AUCTION}.missed_turns MAX_DOUBLINGS",
        f"{_AUCTION}.tasks.task_size MAX_HALVINGS",
        f"{LIMITS} publish_queue",
    ),
    "It drops no work: it shortens a list that is shown, or changes how work is done.": _names(
        "keeper.bridges.ccip.committee MAX_ARRIVED",
        "keeper.bridges.hyperlane.multisig MAX_UNINSERTED",
        f"{_DUTIES}.relayer MAX_LOGGED_CAUSES",
        "keeper.network.epoch.lost_decisions MAX_LISTED",
        f"{_RUNNERS}.hedging.runner MAX_RECENT_TRADES",
        f"{_RUNNERS}.routing.tracker MAX_STATUS_ROWS",
        f"{_RUNNERS}.skips MAX_CAUSES MAX_REASON",
        "keeper.network.status.backlog MAX_EVALUATED",
        "keeper.network.status.network_events MAX_TARGETS",
        "keeper.network.status.owner_keys BATCH_SIZE",
        "keeper.network.status.snapshots MAX_CAPACITIES",
        "keeper.network.status.standby MAX_ROWS",
        f"{_AUCTION}.duties MAX_RESULTS",
        f"{_AUCTION}.orders MAX_RESULTS",
        "keeper.snapshot.dust MAX_SMALL",
        f"{_SETTLEMENT}.standby_claims MAX_WAITING_PREMIUMS",
        "p2p.scoring IGNORED_POINTS_MAX",
        f"{LIMITS} follower_share",
    ),
}
"""Reason → the bounds at which no outsider can displace another's work."""


def declared_bounds() -> Iterator[tuple[str, str]]:
    """Yield each bound in the source, with its docstring."""
    for field in fields(Limits):
        if not field.name.endswith("_s"):
            yield f"{LIMITS}:{field.name}", Limits.__doc__ or ""
    for source in map(ROOT.joinpath, SOURCES):
        for path in sorted(source.rglob("*.py")) if source.is_dir() else [source]:
            module = ".".join(path.relative_to(ROOT).with_suffix("").parts)
            for node, after in pairwise([*ast.parse(path.read_text()).body, ast.Pass()]):
                text = ast.unparse(after) if isinstance(after, ast.Expr) else ""
                for name in _assigned(node):
                    if _BOUND.search(name) and not _NO_COUNT.search(name):
                        yield f"{module}:{name}", text


def _assigned(node: ast.stmt) -> list[str]:
    if not isinstance(node, ast.Assign | ast.AnnAssign):
        return []
    target = node.targets[0] if isinstance(node, ast.Assign) else node.target
    return [name.id for name in ast.walk(target) if isinstance(name, ast.Name)]
