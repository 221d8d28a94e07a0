"""Select the gate's cases from the sweep.

A *group* is a set of cases of which the gate must run one, such as those that strike a call site
with a class of fault. It has the same name in every story that has such cases. A case belongs to
several groups, so the gate needs fewer cases than there are groups. A *family* is the stories of
one module, and of the modules that only vary them.

A node's reads mostly fail for a minute, because it repeats them. Events such as a kill or a reorg
strike commands anywhere, and nodes only at writes, the start and the incident. A refusal judges
only the story's job, and leaves out requests to peers.
"""

import random
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from functools import cache

from tests.support.faults import cases, catalog
from tests.support.faults.catalog import ANY, Fault
from tests.support.faults.peers import PEER_FAULTS, Peers
from tests.support.faults.runner import Runner
from tests.support.faults.services import Endpoint
from tests.support.faults.world import Sent

_CLASSES = {
    "refusal": ("http-401", "http-403", "http-429", "quota", "refused"),
    "failure": ("http-503", "html", "unknown-error"),
    "malformed": ("null", "empty-list"),
    "lag": ("lag", "alternating-nodes"),
    "fees": tuple(catalog.FEE_EVENTS),
    "kill": ("kill-before", "kill-after"),
    "clock": ("clock-ahead", "clock-behind"),
}
"""Every other fault is a class of its own."""
_CLASS_OF = {name: class_ for class_, names in _CLASSES.items() for name in names}
_AT_READS = {"failure", "malformed", "absent", "lag", "old-answer", "logs-pruned"}
_PAUSES = "refusal", "no-answer"
"""The transport itself waits after these classes, so they need not strike every call site."""
_AT_WRITES = {"failure", "answer-lost", "lag", "reorg", "kill", "full-disk", "fees"}
"""These classes can leave an action half done."""
_RECEIPT = "eth_getTransactionReceipt"
_VALID_ANSWERS = {
    "empty-list": ("eth_getLogs", "eth_getBlockReceipts"),
    "null": (_RECEIPT, "eth_getTransactionByHash"),
}
"""At these methods, the fault is not malformed, but says that something is absent."""
_FAMILY_OF = {
    "policy": "member",
    "committee": "member",
    "member_funds": "member",
    "member_policies": "member",
    "stop_loss": "member",
    "duty_settlement": "duty",
    "pushed_liquidation": "liquidations",
    "morpho_orders": "orders",
    "order_funds": "orders",
    "bridge_outage": "orders",
    "interest_liquidation": "liquidations",
}

_Names = Iterator[tuple[object, ...]]


def groups(runner: Runner, story: str) -> dict[str, list[Fault]]:
    """Return a story's cases by the names of their groups."""
    found, grouping = defaultdict(list), _Grouping(runner, story)
    for fault in cases.sweep(runner):
        for group in grouping.of(fault):
            found[" ".join(map(str, group))].append(fault)
    for site, fault in _at_later_callers(runner):
        found[f"read failure {fault.kind} {site}"].append(fault)
    return found | refusal_groups(runner, story)


def refusal_groups(runner: Runner, story: str) -> dict[str, list[Fault]]:
    """Return the cases that refuse a call site for good, with one group for each site."""
    found = defaultdict(list)
    for fault in cases.refusals(runner):
        owner = story if fault.site.startswith(runner.story.own_sites) else "any"
        found[f"for-good {fault.kind} {fault.site} {owner}"].append(fault)
    return found


def _at_later_callers(runner: Runner) -> Iterator[tuple[str, Fault]]:
    """Yield a failure for each call site that the sweep omits: it strikes a kind's first caller."""
    starts = {(f.service, f.kind, f.after_s) for f in cases.sweep(runner) if f.name == "http-503"}
    for service, kind, after_s in sorted(starts):
        requests = [s for s in runner.calm_requests if s.service == service and kind in s.kinds]
        sites = {next((sent.site for sent in requests if sent.at >= after_s), "")}
        for sent in requests:
            if sent.site not in sites and sent.at < runner.calm_over_s:
                sites.add(sent.site)
                at_s = round(sent.at - 0.01, 2)
                yield sent.site, Fault("http-503", service, kind, at_s, cases.LONG_S)


def choose(wanted: Mapping[str, Sequence[Fault]], seed: str) -> list[Fault]:
    """Return few cases among which each group has one, in a random order.

    A case's rank depends only on the seed, so a change to one group keeps most other choices.
    """

    @cache
    def rank(fault: Fault) -> float:
        return random.Random(f"{seed} {fault}").random()

    groups_of, left, chosen = defaultdict[Fault, set[str]](set), set(wanted), []
    for group, faults in wanted.items():
        for fault in faults:
            groups_of[fault].add(group)
    for group in sorted(wanted, key=lambda group: (len(wanted[group]), group)):
        if group in left:
            faults = sorted(wanted[group], key=rank)
            chosen.append(max(faults, key=lambda fault: len(groups_of[fault] & left)))
            left.difference_update(groups_of[chosen[-1]])
    return random.Random(seed).sample(chosen, len(chosen))


def _class_of(fault: Fault) -> str:
    return _CLASS_OF.get(fault.name, fault.name)


def _class_at_read(fault: Fault) -> str:
    """A reader does not care whether an unanswered request was executed."""
    return "no-answer" if fault.name == "answer-lost" else _class_of(fault)


def _provider(fault: Fault) -> str:
    """Services such as `binance-api` and `binance-fapi` share a client."""
    return fault.service.partition("-")[0]


class _Grouping:
    """Names the groups of one story's cases.

    Commands get more groups than nodes. Their cases are cheap, and no later round corrects them.
    """

    def __init__(self, runner: Runner, name: str) -> None:
        story, self._services = runner.story, runner.world.services
        module = type(story).__module__.rpartition(".")[2]
        self._story, self._family = name, _FAMILY_OF.get(module, module)
        self._events, self._instant = story.events(), catalog.INSTANT | story.instant_events
        self._is_command = runner.world.machine.program is not None
        self._incident_at_s = story.incident_at_s
        self._write_times = [sent.at for sent in runner.calm_requests if sent.writes]
        self._requests = defaultdict[tuple[str, str], list[Sent]](list)
        for sent in runner.calm_requests:
            for kind in sent.kinds:
                self._requests[sent.service, kind].append(sent)

    def of(self, fault: Fault) -> _Names:
        if fault.service == ANY:
            yield from self._at_a_time(fault)
        elif fault.name in catalog.WEBSOCKET_EVENTS:
            yield "websocket", fault.name, fault.kind
        elif isinstance(self._services[fault.service], Peers):
            if fault.name in PEER_FAULTS:
                yield "peers", fault.name, fault.kind
        elif fault.kind == ANY:
            yield from self._at_a_service(fault)
        else:
            requests = self._requests[fault.service, fault.kind]
            sent = next(sent for sent in requests if sent.at >= fault.after_s)
            # The receipt is all that a command sees of a transaction from the user's wallet.
            if sent.writes or (self._is_command and fault.kind == _RECEIPT):
                yield from self._at_a_write(fault, sent)
            has_effect = fault.name != catalog.OLD_ANSWER or any(
                fault.kind in each.changed for each in requests
            )
            if has_effect and not sent.writes:
                yield from self._at_a_read(fault, sent)

    def _writes_before(self, sent: Sent) -> int:
        """Return the number of writes before a request. A repeated command must skip those."""
        return bisect_left(self._write_times, sent.at)

    def _is_long(self, fault: Fault) -> bool:
        return bool(fault.lasts_s) or fault.name in self._instant

    def _is_rpc(self, fault: Fault) -> bool:
        return isinstance(self._services[fault.service], Endpoint)

    def _method(self, fault: Fault) -> str:
        return fault.kind.partition(":")[0] if self._is_rpc(fault) else fault.kind

    def _at_a_time(self, fault: Fault) -> _Names:
        if fault.name not in (*self._events, *catalog.EVENTS):
            yield "lasting", fault.name, self._story
        elif not self._is_long(fault):
            return
        elif fault.name in self._events:
            yield "own-event", fault.name, fault.after_s, self._story
        else:
            if fault.name != "kill-after":  # without a request, it is the same as kill-before
                yield "event", fault.name, self._family
            yield "event", _class_of(fault), self._story

    def _at_a_service(self, fault: Fault) -> _Names:
        yield "service", fault.name, _provider(fault), self._is_command
        yield "service-class", _class_at_read(fault), self._family
        if _class_at_read(fault) in ("failure", *_PAUSES):
            yield "outage", fault.service, self._family
        elif fault.name == "slow":
            yield "slow", fault.service, self._family

    def _at_a_write(self, fault: Fault, sent: Sent) -> _Names:
        class_, is_rpc = _class_of(fault), self._is_rpc(fault)
        yield "sender", fault.name, sent.site if is_rpc else _provider(fault)
        if class_ in _AT_WRITES or (not is_rpc and class_ in ("refusal", "malformed")):
            yield "write", class_, fault.kind, sent.site
        if fault.name in self._events:
            yield "own-event-at-write", fault.name, fault.lasts_s, self._story
        if self._is_long(fault) and fault.name in catalog.EVENTS and not self._is_command:
            yield "event", class_, self._story
        if self._is_long(fault) and self._is_command and class_ in _AT_WRITES:
            yield "command-write", class_, fault.kind, self._story
            if class_ != "failure":
                yield "command-fault", fault.name, fault.kind, self._story

    def _at_a_read(self, fault: Fault, sent: Sent) -> _Names:
        class_, method = _class_at_read(fault), self._method(fault)
        valid_for = _VALID_ANSWERS.get(fault.name, ())
        if method in valid_for or (fault.name == "empty-list" and not self._is_rpc(fault)):
            class_ = "absent"
        if self._is_command:
            yield from self._at_a_commands_read(fault, sent, class_)
        elif self._is_long(fault):
            yield from self._at_a_nodes_read(fault, sent, class_)
        elif class_ in _AT_READS:  # the transport or the next round repeats a read that failed once
            yield "once", class_, self._family
        if self._is_long(fault) and class_ in _AT_READS:
            yield "reader", fault.name, self._family
        if self._is_long(fault) and class_ == "gas-cap" and "many" in fault.kind:
            yield "gas-cap", sent.at < self._incident_at_s, self._story

    def _at_a_commands_read(self, fault: Fault, sent: Sent, class_: str) -> _Names:
        method = self._method(fault)
        if not self._is_long(fault):
            if class_ in (*_AT_READS, "no-answer"):
                yield "once", class_, method, sent.site
            elif class_ == "kill":
                yield "between-writes", class_, self._writes_before(sent), sent.site, self._story
        elif class_ in _PAUSES:
            yield "pause", class_, method if self._is_rpc(fault) else fault.service, self._family
            yield "pause", class_, sent.site
            yield "reader", fault.name, self._story
        elif class_ in ("fees", "full-disk"):
            yield "between-writes", fault.name, self._writes_before(sent), self._story
        elif class_ == "reorg":
            yield "command-read", class_, sent.site, self._story
        elif class_ in _AT_READS:
            yield "read", class_, fault.kind, sent.site
            yield "command-read", class_, method, self._story
            if fault.name == "lag":  # what an old state lacks depends on the story
                yield "command-read", fault.name, fault.kind, self._story

    def _at_a_nodes_read(self, fault: Fault, sent: Sent, class_: str) -> _Names:
        method = self._method(fault)
        if sent.at < self._incident_at_s and class_ in ("lag", "sequencer-outage", "clock"):
            yield "start", fault.name, class_ == "clock" or fault.service, self._family
        elif class_ in _PAUSES:
            yield "pause", class_, method if self._is_rpc(fault) else fault.service
            if fault.name == "http-429" and method == "eth_call":  # it slows all other readers
                yield "rate-limit", sent.at < self._incident_at_s, sent.site
        elif class_ == "malformed" and self._is_rpc(fault):
            yield "decoder", fault.name, method
        elif class_ in _AT_READS:
            yield (
                "read",
                class_,
                fault.kind if class_ in ("failure", "absent") else method,
                sent.site,
            )
