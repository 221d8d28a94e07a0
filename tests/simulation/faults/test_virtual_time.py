"""The clocks of the fault harness. They replace the system's, so each test has its own process."""

import subprocess
import sys

from tests.support.shared_data import ROOT

WAIT_FOR_A_CHILD = """
from tests.support.faults import clock

clock.install()
import subprocess, trio

def run_child():
    subprocess.run(["sh", "-c", "exec >&- 2>&-; sleep 0.05"], capture_output=True, timeout=600)

async def main():
    await trio.to_thread.run_sync(run_child)
    print(trio.current_time())

trio.run(main, clock=clock.go_virtual(0))
"""


def test_a_child_process_that_ends_slowly_takes_no_virtual_time():
    command = [sys.executable, "-c", WAIT_FOR_A_CHILD]
    assert float(subprocess.check_output(command, cwd=ROOT)) == 0
