"""Keep log lines out of a command's output. `keeper run` configures its own logging."""

import sys

import structlog

REPORTED = ("keeper.bridges.", "keeper.chain.", "keeper.guard.")
"""Packages whose failures a command reports in its own result or error."""


def configure_command_logs() -> None:
    """Discard the log lines of `REPORTED`, and write all others to stderr."""

    def logger(name: str = "", *_: object) -> structlog.ReturnLogger | structlog.PrintLogger:
        if name.startswith(REPORTED):
            return structlog.ReturnLogger()
        return structlog.PrintLogger(sys.stderr)

    structlog.configure(logger_factory=logger)
