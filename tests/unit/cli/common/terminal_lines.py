"""The lines that a keeper's terminal shows for logged events."""

from contextlib import suppress

import structlog

from keeper.cli.common.plain_log import plain_renderer


def lines(events) -> list[str]:
    render, shown = plain_renderer(lambda _, __, event: event["event"]), []
    for event in events:
        with suppress(structlog.DropEvent):
            shown.append(render(None, "info", event | {"timestamp": "2026-01-01T12:00:00Z"}))
    return [line.removeprefix("12:00:00 ") for line in shown]
