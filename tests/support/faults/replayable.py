"""Importing this restarts a program with one order of sets, which a replay of a seed needs.

It also replaces the system clocks.
"""

import os
import sys

from tests.support.faults import virtual_time  # noqa: F401

if os.environ.get("PYTHONHASHSEED") != "0":
    os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})
