"""Keep log lines out of a command's output. `keeper run` configures its own logging."""

import sys
from typing import cast

SILENCED_PACKAGES = ("keeper.bridges.", "keeper.chain.", "keeper.guard.")
"""Packages whose failures a command reports in its own result or error."""


def configure_command_logs(silenced: tuple[str, ...] = SILENCED_PACKAGES) -> None:
    """Discard the log lines of some packages, and write all others to stderr."""
    # If structlog can import rich, its tracebacks show local variables, and it takes 3 MB more.
    modules = cast(dict[str, object], sys.modules)
    is_hidden = modules.setdefault("rich", None) is None
    import structlog

    if is_hidden:
        del modules["rich"]

    def logger(name: str = "", *_: object) -> structlog.ReturnLogger | structlog.PrintLogger:
        if name.startswith(silenced):
            return structlog.ReturnLogger()
        return structlog.PrintLogger(sys.stderr)

    structlog.configure(logger_factory=logger)
