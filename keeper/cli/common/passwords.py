"""Ask the user for a password."""

import os
import sys

import typer

from keeper.common.errors import ConfigError


def ask_password(prompt: str, remedy: str, *, confirm: bool = False) -> str:
    """Prompt at the terminal. Without one, return the first line of the standard input.

    Raises:
        ConfigError: there is no terminal and no input.
    """
    if _has_terminal():
        return str(typer.prompt(prompt, hide_input=True, confirmation_prompt=confirm, err=True))
    line = sys.stdin.readline() if sys.stdin else ""
    if not line:
        raise ConfigError("there is no terminal to ask for a password", remedy=remedy)
    return line.rstrip("\r\n")


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDWR | os.O_NOCTTY))
    except OSError:
        return sys.stdin is not None and sys.stdin.isatty()
    return True
