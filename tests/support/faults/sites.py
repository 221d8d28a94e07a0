"""Name the place in the product that makes a request."""

import re
from collections.abc import Iterator
from inspect import currentframe
from pathlib import Path
from traceback import walk_stack
from types import FrameType

import trio

import keeper
from tests.support.faults.blocking import RUNNING

_PRODUCT = f"{Path(keeper.__file__).parent}/"
_TRANSPORT = re.compile(
    r"chain/(?!index/|follower)|web/|common/|bridges/services"
    r"|transactions/sessions/(steps|session\.)"
    r"|venues/loans/market.py:read_outputs"
    r"|venues/(port|block_reader|exchanges/base|\w+/client)|.*:<"
)
"""Code that only passes a request on, and treats all its callers alike."""
_NO_CALLER = "transport"
_COMMAND = re.compile("cli/(?!common/|main)")


def call_site() -> str:
    """Return the innermost function above the transport that waits for the current request.

    The site of a command's request also names the command, because each reports its own result.
    """
    names = [
        f"{code.co_filename.removeprefix(_PRODUCT)}:{code.co_name}"
        for frame in _waiting_frames()
        if (code := frame.f_code).co_filename.startswith(_PRODUCT)
    ]
    callers = [name for name in names if not _TRANSPORT.match(name)]
    commands = [name for name in names if _COMMAND.match(name)]
    return ",".join(callers[:1] + commands[-1:]) or _NO_CALLER


def _waiting_frames() -> Iterator[FrameType]:
    """Yield the frames of this task, its parent tasks and its command, innermost first."""
    yield from (frame for frame, _ in walk_stack(currentframe()))
    try:
        nursery = trio.lowlevel.current_task().parent_nursery
    except RuntimeError:  # a thread sends a notification
        return
    while nursery is not None:
        yield from (frame for frame, _ in list(nursery.parent_task.iter_await_frames())[::-1])
        nursery = nursery.parent_task.parent_nursery
    for innermost in filter(None, (command.gr_frame for command in reversed(RUNNING))):
        yield from (frame for frame, _ in walk_stack(innermost))
