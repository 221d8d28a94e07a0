"""Keep log lines out of a command's output. `keeper run` configures its own logging."""

import sys

import structlog

SILENCED_PACKAGES = ("keeper.bridges.", "keeper.chain.", "keeper.guard.")
"""Packages whose failures a command reports in its own result or error."""


def configure_command_logs() -> None:
    """Discard the log lines of `SILENCED_PACKAGES`, and write all others to stderr."""

    def logger(name: str = "", *_: object) -> structlog.ReturnLogger | structlog.PrintLogger:
        if name.startswith(SILENCED_PACKAGES):
            return structlog.ReturnLogger()
        return structlog.PrintLogger(sys.stderr)

    structlog.configure(logger_factory=logger)
