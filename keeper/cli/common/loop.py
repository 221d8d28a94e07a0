"""Run a command in its event loop. All its steps share the loop's connections and pauses."""

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial, wraps
from typing import TYPE_CHECKING, TypeVarTuple

import trio

from keeper.common.timing.background import background_tasks

if TYPE_CHECKING:
    from keeper.settings.config import Config
    from keeper.transactions.sessions.session import Session

Arguments = TypeVarTuple("Arguments")


@dataclass(slots=True)
class RunningCommand:
    """The nursery whose tasks end with a command, and its home's session and settings."""

    nursery: trio.Nursery
    home_session: Session | None = None
    home_settings: Config | None = None


running_command = ContextVar[RunningCommand]("running_command")


def run_async[*Arguments, T](
    work: Callable[[*Arguments], Awaitable[T]], *arguments: *Arguments
) -> T:
    """Return the result of the asynchronous part of a command whose other parts block."""

    async def main() -> T:
        async with background_tasks() as nursery:
            token = running_command.set(RunningCommand(nursery))
            try:
                return await work(*arguments)
            finally:
                running_command.reset(token)

    return trio.run(main)


def asynchronous[**P, T](command: Callable[P, Awaitable[T]]) -> Callable[P, T]:
    """Make an `async` function a command that Typer can call."""

    @wraps(command)
    def run(*arguments: P.args, **options: P.kwargs) -> T:
        return run_async(partial(command, *arguments, **options))

    return run
