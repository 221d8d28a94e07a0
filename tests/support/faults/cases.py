"""List the cases of the sweep, draw storms, and shrink a failing list of faults."""

import json
import lzma
import math
import random
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from fnmatch import fnmatch
from functools import cache
from itertools import pairwise
from pathlib import Path

from tests.support.faults import alerted, catalog
from tests.support.faults.catalog import ANY, Fault
from tests.support.faults.peers import PEER_FAULTS, Peers
from tests.support.faults.runner import Runner
from tests.support.faults.services import Endpoint
from tests.support.faults.websocket import PUSH, WebSocketEndpoint

LONG_S = 60
STORM_MINUTES = 6


@cache
def sweep(runner: Runner) -> list[Fault]:
    """Return every fault at every kind of request of the calm run, once and for a minute.

    Kinds that always share a batch share the faults of the whole request. The order is shuffled, so
    that any first part is a fair sample.
    """
    incident_at = runner.story.incident_at_s
    occurrences: dict[tuple[str, str], list[int]] = defaultdict(list)
    for index, sent in enumerate(runner.calm_requests):
        for kind in dict.fromkeys(sent.kinds):
            occurrences[sent.service, kind].append(index)
    events = [*catalog.EVENTS, *runner.story.events()]
    events = [name for name in events if runner.world.chains or name not in catalog.FEE_EVENTS]
    faults = [Fault(name, ANY, ANY, incident_at - 1) for name in events]
    faults += [Fault(name, ANY, ANY, 0) for name in runner.story.events()]
    batches, moments = set[tuple[int, ...]](), set[int]()
    for (name, kind), indexes in occurrences.items():
        first, after_s = _first_to_strike(runner, indexes, incident_at)
        names = list(_call_faults(runner, name, kind))
        if tuple(indexes) not in batches:
            names += _request_faults(runner, name)
        if first not in moments and runner.world.services[name].answers_matter:
            names += [*events, *_endpoint_events(runner, name)]
        batches.add(tuple(indexes))
        moments.add(first)
        faults += [Fault(fault, name, kind, after_s) for fault in names]
    for name in dict.fromkeys(name for name, _ in occurrences):
        names = [*_request_faults(runner, name), *_call_faults(runner, name, "")]
        indexes = [at for at, sent in enumerate(runner.calm_requests) if sent.service == name]
        after_s = _first_to_strike(runner, indexes, incident_at - 5)[1]
        faults += [Fault(fault, name, ANY, after_s, LONG_S) for fault in names]
        if isinstance(runner.world.services[name], WebSocketEndpoint):
            for kind, after_s in ((PUSH, incident_at), (ANY, incident_at - 3)):
                faults += [Fault(event, name, kind, after_s) for event in catalog.WEBSOCKET_EVENTS]
    instant = catalog.INSTANT | runner.story.instant_events
    faults += [replace(f, lasts_s=LONG_S) for f in faults if not (f.lasts_s or f.name in instant)]
    faults += [Fault(name, ANY, ANY, 0) for name in runner.lasting_events()]
    faults = [
        fault
        for fault in faults
        if fnmatch(str(fault), runner.story.swept) or fault.name.startswith(alerted.PREFIX)
    ]
    return sorted(faults, key=lambda fault: random.Random(str(fault)).random())


def refusals(runner: Runner) -> list[Fault]:
    """Return a refusal for good of each call site of the calm run.

    It begins with the incident if the site is used then, so that the keeper has older answers.
    """
    occurrences: dict[tuple[str, str, str], list[int]] = defaultdict(list)
    for index, sent in enumerate(runner.calm_requests):
        service = runner.world.services[sent.service]
        if service.answers_matter and not isinstance(service, Peers):
            for kind in dict.fromkeys(sent.kinds):
                occurrences[sent.service, kind, sent.site].append(index)
    faults = []
    for (name, kind, site), indexes in occurrences.items():
        _, after_s = _first_to_strike(runner, indexes, runner.story.incident_at_s)
        faults.append(Fault(catalog.UNKNOWN_ERROR, name, kind, after_s, math.inf, site))
    return faults


def _first_to_strike(runner: Runner, indexes: Sequence[int], from_s: float) -> tuple[int, float]:
    """Return the request of the calm run with which a fault begins, and the fault's `after_s`.

    It is the first request between `from_s` and the end of a case, or else the first of all. A
    fault that waited for a later one would never happen.
    """
    times = {index: runner.calm_requests[index].at for index in indexes}
    if during := [index for index, at in times.items() if from_s <= at < runner.calm_over_s]:
        return during[0], from_s
    first_s = times[indexes[0]]
    return indexes[0], 0 if first_s < from_s else int(first_s) - 1


def _request_faults(runner: Runner, service: str) -> Sequence[str]:
    if isinstance(runner.world.services[service], Peers):
        return PEER_FAULTS
    matter = runner.world.services[service].answers_matter
    return list(catalog.REQUEST_FAULTS) if matter else catalog.UNAVAILABLE


def _call_faults(runner: Runner, service: str, kind: str) -> Iterator[str]:
    called = runner.world.services[service]
    if called.answers_matter and not isinstance(called, Peers):
        yield from (name for name, (at, _) in catalog.CALL_FAULTS.items() if kind.startswith(at))


def _endpoint_events(runner: Runner, service: str) -> Sequence[str]:
    is_endpoint = isinstance(runner.world.services[service], Endpoint)
    return list(catalog.ENDPOINT_EVENTS) if is_endpoint else ()


def storm(runner: Runner, seed: int, days: Sequence[Path]) -> tuple[list[Fault], list[float]]:
    """Return crash fees with two to five faults, and the prices of the minutes after the incident.

    The prices are the steepest fall of one of the days, or a random fall if no day is given.
    """
    rng, incident_at = random.Random(seed), runner.story.incident_at_s
    by_name = _by_name(runner)
    faults = [Fault("crash-fees", ANY, ANY, incident_at - 5)]
    for name in rng.sample(sorted(by_name), rng.randint(2, 5)):
        fault = rng.choice(by_name[name])
        if rng.random() < 0.5:  # a provider seldom fails for one kind of request only
            fault = replace(fault, kind=ANY)
        after_s = round(max(0.0, incident_at + rng.uniform(-10, 15)), 2)
        lasts_s = fault.lasts_s and rng.randint(5, LONG_S)
        faults.append(replace(fault, after_s=after_s, lasts_s=lasts_s))
    closes = (
        _steepest_fall(rng.choice(days))
        if days
        else [1 - minute * rng.uniform(0.005, 0.015) for minute in range(STORM_MINUTES + 1)]
    )
    prices = [old + (new - old) * at / 60 for old, new in pairwise(closes) for at in range(60)]
    return faults, [price / prices[0] for price in prices]


@cache
def _by_name(runner: Runner) -> dict[str, list[Fault]]:
    by_name = defaultdict(list)
    for fault in sorted(sweep(runner), key=str):
        by_name[fault.name].append(fault)
    for name in ("crash-fees", *runner.lasting_events()):  # advice is judged without other faults
        by_name.pop(name, None)
    return by_name


@cache
def _steepest_fall(day: Path) -> list[float]:
    """Return closes from a file with one candle a minute: [time, open, high, low, close, …]."""
    raw = lzma.decompress(day.read_bytes()) if day.suffix == ".xz" else day.read_bytes()
    closes = [float(json.loads(line)[4]) for line in raw.splitlines()]
    starts = range(len(closes) - STORM_MINUTES)
    first = min(starts, key=lambda at: closes[at + 2] / closes[at])
    return closes[first : first + STORM_MINUTES + 1]


def shrink(faults: Sequence[Fault], fails: Callable[[Sequence[Fault]], bool]) -> list[Fault]:
    """Return the faults without those that the failure does not need."""
    needed = list(faults)
    for fault in faults:
        if fails(rest := [other for other in needed if other is not fault]):
            needed = rest
    return needed
