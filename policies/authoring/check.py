"""Check that a policy is deterministic, free of look-ahead, fast and documented.

`keeper policy check` runs the policy over a list of views.

    run                          if its decisions differ from the reference run, the policy
    the same again               reads a clock or a random generator
    another PYTHONHASHSEED       iterates over a set
    restarted in the middle      hides state outside `state`
    times and numbers shifted    recognises the record (look-ahead)
    accounts and tasks shuffled  depends on the order of the lists

The reference run's actions are also checked for whether a node could execute them.

Each run is a separate child process that receives the same views. A check runs only if the earlier
ones passed, so that a finding names a cause and not its consequences. The source is also searched
for clocks that are too coarse to differ between runs. A view's time is the minimum over the
identical runs, so that a busy machine does not count against the policy.
"""

import ast
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import msgspec
import trio

from keeper.common.formulas.quantile import P50, P99, quantile
from policies import api
from policies.api import Order
from policies.authoring.sample_views import calm_past
from policies.authoring.warnings import warning_of
from policies.records.format import decisions_bytes
from policies.sandbox.diagnosis import missing_number
from policies.sandbox.discovery import body_of, source_of
from policies.sandbox.process import PolicyFault, PolicySpec
from policies.sandbox.session import open_session
from policies.views import ViewFeed, unfilled

SHIFT_VIEWS, SHIFT_MS = 1_000_003, 86_400_000 * 7 + 1
NONDETERMINISTIC_CALLS = frozenset(
    {
        "time.time", "time.time_ns", "time.monotonic", "time.monotonic_ns", "time.perf_counter",
        "time.perf_counter_ns", "time.localtime",
        "datetime.now", "datetime.utcnow", "datetime.today", "date.today",
        "random.random", "random.randint", "random.randrange", "random.choice", "random.choices",
        "random.shuffle", "random.sample", "random.uniform", "random.gauss", "random.getrandbits",
        "os.urandom", "uuid.uuid4", "uuid.uuid1", "secrets.token_bytes", "secrets.randbelow",
    }
)  # fmt: skip
HIDDEN_STATE_REMEDY = (
    "; a restart loses the policy's own attributes. A short policy keeps values in the dictionary"
    " `self.memory`, and any other returns them from `decide` as its `state`"
)
Progress = Callable[[str, int, int], None]


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The result of one check. `ok` is None if it was skipped after an earlier failure."""

    name: str
    ok: bool | None
    detail: str


@dataclass(frozen=True, slots=True)
class CheckReport:
    """All findings on one policy."""

    policy: str
    views: int
    findings: tuple[CheckResult, ...]
    p50_us: int
    p99_us: int
    boot_ms: float
    prints: str = ""
    """The policy's printed output in the reference run."""
    warnings: tuple[str, ...] = ()
    """The details of the findings that pass, but show a likely mistake."""

    @property
    def ok(self) -> bool:
        """Whether every check passed."""
        return all(finding.ok for finding in self.findings)


@dataclass(frozen=True, slots=True)
class _Run:
    answers: tuple[api.Answer, ...]
    times_us: tuple[int, ...]
    boot_ms: float
    # The child's first message, with the policy's kind and time budget.
    ready: api.Ready
    prints: str
    shown: tuple[api.MarketView, ...]
    """The views as the policy received them."""


async def _run_views(
    spec: PolicySpec,
    views: Sequence[api.MarketView],
    state: bytes,
    on_view: Callable[[], None] = lambda: None,
    *,
    as_given: bool = False,
) -> _Run:
    """Return the answers of a fresh child to the views; `as_given` keeps their history.

    Raises:
        PolicyFault: the policy crashed, timed out or gave an invalid answer.
    """
    answers, times, shown = [], [], []
    started = trio.current_time()
    async with open_session(spec) as session:
        boot_ms = (trio.current_time() - started) * 1000
        session.state = state
        feed = ViewFeed(session.ready, () if as_given else calm_past(views[0], session.ready))
        for view in views:
            shown.append(view if as_given else feed.next(view))
            answers.append(await session.ask(shown[-1]))
            times.append(session.elapsed_us)
            on_view()
    printed = session.printed
    return _Run(tuple(answers), tuple(times), boot_ms, session.ready, printed, tuple(shown))


def first_difference(reference: Sequence[api.Answer], other: Sequence[api.Answer]) -> int | None:
    """Return the index of the first answer whose decisions differ, byte for byte."""
    for index, (left, right) in enumerate(zip(reference, other, strict=True)):
        if decisions_bytes(left.decisions) != decisions_bytes(right.decisions):
            return index
    return None


def _shifted_order(order: Order) -> Order:
    return msgspec.structs.replace(
        order,
        deadline_ms=order.deadline_ms + SHIFT_MS,
        # Until when a topped-up account is safe, and when this keeper's turn starts.
        needed_ms=order.needed_ms + SHIFT_MS if order.needed_ms else 0,
        turn_ms=order.turn_ms + SHIFT_MS if order.turn_ms else 0,
    )


def _shifted_bond(bond: api.Bond) -> api.Bond:
    locks = tuple(api.BondLock(lock.amount, lock.until_ms + SHIFT_MS) for lock in bond.locks)
    return msgspec.structs.replace(bond, locks=locks)


def shifted(view: api.MarketView) -> api.MarketView:
    """Return the same situation a week and a million views later."""
    return msgspec.structs.replace(
        view,
        view=view.view + SHIFT_VIEWS,
        now_ms=view.now_ms + SHIFT_MS,
        tasks=tuple(
            msgspec.structs.replace(
                task, deadline_ms=task.deadline_ms + SHIFT_MS if task.deadline_ms else 0
            )
            for task in view.tasks
        ),
        breakers=tuple(
            msgspec.structs.replace(
                breaker, until_ms=breaker.until_ms + SHIFT_MS if breaker.until_ms else 0
            )
            for breaker in view.breakers
        ),
        heads=tuple((chain, height + SHIFT_VIEWS) for chain, height in view.heads),
        orders=tuple(map(_shifted_order, view.orders)),
        early_orders=tuple(map(_shifted_order, view.early_orders)),
        venues=tuple(
            msgspec.structs.replace(venue, until_ms=venue.until_ms + SHIFT_MS)
            for venue in view.venues
        ),
        history=tuple(
            msgspec.structs.replace(past, at_ms=tuple(at_ms + SHIFT_MS for at_ms in past.at_ms))
            for past in view.history
        ),
        duties=tuple(
            msgspec.structs.replace(
                duty, start_ms=duty.start_ms + SHIFT_MS, end_ms=duty.end_ms + SHIFT_MS
            )
            for duty in view.duties
        ),
        auctions=tuple(
            msgspec.structs.replace(past, view=past.view + SHIFT_VIEWS) for past in view.auctions
        ),
        bond=None if view.bond is None else _shifted_bond(view.bond),
        rival_bonds=tuple(map(_shifted_bond, view.rival_bonds)),
    )


def shuffled(view: api.MarketView) -> api.MarketView:
    """Return the same situation with its lists in another order."""
    rng = random.Random(view.view)

    def mixed(items: Sequence[Any]) -> tuple[Any, ...]:
        return tuple(rng.sample(items, len(items)))

    return msgspec.structs.replace(
        view,
        accounts=mixed(view.accounts),
        tasks=mixed(view.tasks),
        prices=mixed(view.prices),
        inventory=mixed(view.inventory),
        breakers=mixed(view.breakers),
        bridges=mixed(view.bridges),
        orders=mixed(view.orders),
        early_orders=mixed(view.early_orders),
        venues=mixed(view.venues),
        duties=mixed(view.duties),
    )


def _comparable(decision: api.Decision, shift_ms: int) -> tuple[object, ...]:
    """Return a decision without its reason, and with its time shifted back."""
    match decision:
        case api.Act():
            bid = decision.price, bool(decision.fixed)
            return (decision.task, "act", bid, int(decision.size), decision.steps)
        case api.Skip():
            return (decision.task, "skip")
        case api.Defer():
            return (decision.task, "defer", decision.until_ms - shift_ms)


def _first_semantic_difference(reference: _Run, other: _Run, shift_ms: int) -> int | None:
    for index, (left, right) in enumerate(zip(reference.answers, other.answers, strict=True)):
        expected = sorted((_comparable(decision, 0) for decision in left.decisions), key=repr)
        actual = sorted((_comparable(decision, shift_ms) for decision in right.decisions), key=repr)
        if expected != actual:
            return index
    return None


def extreme_views(view: api.MarketView) -> list[api.MarketView]:
    """Return views that a policy must survive: empty, without prices or funds, huge, and zero."""
    replace_fields = msgspec.structs.replace
    huge = tuple(
        replace_fields(account, equity=-(1 << 62), requirement=1 << 62, mmr=1 << 62, imr=1 << 62)
        for account in view.accounts
    )
    zero = tuple(
        replace_fields(account, equity=0, requirement=0, mmr=0, imr=0) for account in view.accounts
    )
    unread = tuple(
        replace_fields(duty, health_ppm=0, debt=api.Wide(0), premium=0, penalty=0)
        for duty in view.duties
    )
    return [
        api.MarketView(view.view, view.now_ms, view.seed),
        replace_fields(view, prices=()),
        replace_fields(view, prices=tuple(replace_fields(price, price=0) for price in view.prices)),
        replace_fields(view, accounts=()),
        replace_fields(view, history=(), auctions=(), bond=None, rival_bonds=(), lock_ms=0),
        replace_fields(view, signals=()),
        replace_fields(view, gas=(), inventory=(), bond_free=0),
        replace_fields(view, accounts=huge),
        replace_fields(view, accounts=zero, duties=unread),
        replace_fields(view, tasks=view.tasks + view.tasks),
    ]


def find_unexecutable_act(view: api.MarketView, answer: api.Answer, kind: api.Kind) -> str:
    """Describe the first action that no node could execute, or return an empty string."""
    orders = view.orders + view.early_orders
    open_tasks = {task.task for task in view.tasks} | {order.order for order in orders}
    premiums = {duty.order: duty.premium for duty in view.duties if duty.auctioned}
    bids = kind in (api.Kind.LIQUIDATION, api.Kind.FILLING)
    for act in answer.decisions:
        if not isinstance(act, api.Act):
            continue
        problem = ""
        if kind is api.Kind.PROTECTION:  # a bid for a duty needs neither a size nor steps
            if act.task not in premiums:
                problem = "is for a duty that is not in auction"
            elif not 0 <= act.price <= premiums[act.task]:
                problem = f"bids a rebate of {act.price} µUSD on a premium of {premiums[act.task]}"
        elif bids and act.task not in open_tasks:
            problem = "is for a task that is not open"
        elif act.price < 0:
            problem = f"bids {act.price} µUSD"
        elif act.size <= 0:
            problem = f"has a size of {int(act.size)}"
        elif not act.steps:
            problem = "has no steps: nothing would be sent"
        elif kind is api.Kind.ROUTING and act.ttl_ms <= 0:
            problem = f"has a ttl_ms of {act.ttl_ms}, in which no transfer arrives"
        else:
            # Reports a numeric argument that a step requires but lacks.
            problem = missing_number(act.steps)
        if problem:
            return f"view {view.view}: the act on {act.task.hex()[:12]} {problem}"
    return ""


def nondeterministic_calls(source: str | bytes) -> list[str]:
    """Return the calls of clocks and random generators in a source text, with their lines."""
    tree = ast.parse(source)
    imported: dict[str, str] = {}
    """The full name behind each imported name."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            imported |= {name.asname: name.name for name in node.names if name.asname}
        elif isinstance(node, ast.ImportFrom):
            imported |= {
                name.asname or name.name: f"{node.module}.{name.name}" for name in node.names
            }
    calls = []
    for node in ast.walk(tree):
        if isinstance(node, ast.Call):
            parts = ast.unparse(node.func).split(".")
            parts[:1] = imported.get(parts[0], parts[0]).split(".")
            name = ".".join(parts[-2:])
            if name in NONDETERMINISTIC_CALLS:
                calls.append(f"{name} in line {node.lineno}")
    return calls


def schema_gaps(schema: dict[str, Any]) -> list[str]:
    """Return fields of a configuration schema that lack a description or a default."""
    body = body_of(schema)  # the top-level object, with its `$ref` resolved
    gaps = [f"{name} has no default" for name in body.get("required", [])]
    for name, entry in body.get("properties", {}).items():
        if "description" not in entry:
            gaps.append(f"{name} has no description")
    if body.get("additionalProperties", True):
        gaps.append("unknown fields are accepted: set forbid_unknown_fields")
    return gaps


class _Checker:
    def __init__(self, spec: PolicySpec, progress: Progress) -> None:
        self.spec, self.progress = spec, progress
        self.findings: list[CheckResult] = []
        self.all_passed = True
        self.fault_output = ""
        """The traceback of a fault, and what the policy printed before it."""

    async def run(self, label: str, views: Sequence[api.MarketView], seed: int = 1) -> _Run:
        done = 0

        def step() -> None:
            nonlocal done
            done += 1
            self.progress(label, done, len(views))

        spec = replace(self.spec, hash_seed=seed)
        return await _run_views(spec, views, b"", step, as_given=label != "reference")

    async def judge(self, name: str, find_problem: Callable[[], Any], success_detail: str) -> None:
        """Run one check and add its result. `find_problem` returns an empty string if it passes."""
        if not self.all_passed:
            self.findings.append(CheckResult(name, None, "skipped: an earlier check failed"))
            return
        try:
            problem: str = await find_problem()
        except PolicyFault as fault:
            problem, self.fault_output = str(fault), "\n".join(getattr(fault, "__notes__", ()))
        self.findings.append(CheckResult(name, not problem, problem or success_detail))
        self.all_passed = not problem


async def check_policy(
    spec: PolicySpec,
    views: Sequence[api.MarketView],
    schema: dict[str, Any] | None = None,
    progress: Progress = lambda _label, _done, _total: None,
) -> CheckReport:
    """Return the report on a policy over a list of views.

    Args:
        spec: the policy; its `hash_seed` is not used.
        views: at least two, in the order of a record.
        schema: the JSON schema of its configuration, if known.
        progress: receives (run, views done, views in all).
    """
    checker = _Checker(spec, progress)
    reference: list[_Run] = []
    times: list[tuple[int, ...]] = []
    half = len(views) // 2

    async def reference_run() -> str:
        nonlocal views
        reference.append(await checker.run("reference", views))
        views = reference[0].shown
        times.append(reference[0].times_us)
        return ""

    async def unexecutable_act() -> str:
        ready = reference[0].ready
        pairs = zip(views, reference[0].answers, strict=True)
        return next(filter(None, (find_unexecutable_act(*pair, ready.kind) for pair in pairs)), "")

    async def calls_in_source() -> str:
        file = source_of(spec.target, spec.root)
        return ", ".join(nondeterministic_calls(file.read_bytes())) if file is not None else ""

    async def rerun(label: str, seed: int) -> str:
        other = await checker.run(label, views, seed)
        times.append(other.times_us)
        return _difference_message(views, first_difference(reference[0].answers, other.answers))

    async def hides_state() -> str:
        first = reference[0].answers[:half]
        state = first[-1].state if first else b""
        rest = await _run_views(replace(spec, hash_seed=1), views[half:], state, as_given=True)
        index = first_difference(reference[0].answers, first + rest.answers)
        return "" if index is None else _difference_message(views, index) + HIDDEN_STATE_REMEDY

    async def looks_ahead() -> str:
        other = await checker.run("shifted", [shifted(view) for view in views])
        return _difference_message(views, _first_semantic_difference(reference[0], other, SHIFT_MS))

    async def depends_on_list_order() -> str:
        other = await checker.run("shuffled", [shuffled(view) for view in views])
        return _difference_message(views, _first_semantic_difference(reference[0], other, 0))

    async def run_extremes() -> str:
        await checker.run("extremes", extreme_views(views[-1]))
        return ""

    async def undocumented_settings() -> str:
        return ", ".join(schema_gaps(schema)) if schema is not None else ""

    async def exceeds_budget() -> str:
        budget_ms = spec.budget_ms or reference[0].ready.budget_ms
        p99 = quantile(_min_times(times), P99)
        return f"p99 {p99} µs of a budget of {budget_ms} ms" if p99 > budget_ms * 1000 else ""

    await checker.judge("contract", reference_run, f"answered {len(views)} views")
    if reference and (unread := unfilled(reference[0].ready.kind, reference[0].ready.wants)):
        checker.findings[0] = CheckResult("contract", True, f"answered every view, but {unread}")
    await checker.judge("clock or chance", partial(rerun, "again", 1), "two equal runs agree")
    await checker.judge("source", calls_in_source, "calls no clock or random generator")
    await checker.judge("set order", partial(rerun, "hash seed", 2), "two hash seeds agree")
    await checker.judge("hidden state", hides_state, f"a restart after view {half} changes nothing")
    await checker.judge("look-ahead", looks_ahead, "a shifted clock changes nothing")
    await checker.judge(
        "permutation", depends_on_list_order, "the order of accounts changes nothing"
    )
    await checker.judge(
        "extremes", run_extremes, "survives views that are empty, huge, zero or lack prices"
    )
    await checker.judge(
        "schema", undocumented_settings, "every field has a default and a description"
    )
    await checker.judge("budget", exceeds_budget, "p99 is within the budget")
    warning = ""
    if reference:
        decisions = [decision for answer in reference[0].answers for decision in answer.decisions]
        warning = warning_of(reference[0].ready.kind, decisions)
    await checker.judge("acts", unexecutable_act, warning or "every act could be carried out")
    boot_ms = reference[0].boot_ms if reference else 0.0
    return CheckReport(
        spec.name,
        len(views),
        tuple(checker.findings),
        quantile(_min_times(times), P50),
        quantile(_min_times(times), P99),
        boot_ms,
        checker.fault_output or (reference[0].prints if reference else ""),
        (warning,) if warning and checker.all_passed else (),
    )


def _difference_message(views: Sequence[api.MarketView], index: int | None) -> str:
    return "" if index is None else f"decisions differ from view {views[index].view} on"


def _min_times(runs: Sequence[Sequence[int]]) -> list[int]:
    """Return each view's minimum time over identical runs, which excludes the machine's load."""
    return [min(times) for times in zip(*runs, strict=True)]
