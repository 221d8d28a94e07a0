"""A reader who types a tutorial's commands, and waits for their effects."""

import json
import os
import shlex
import subprocess
import sys
import time

from keeper.devnet.cluster import scaled_timeout
from tests.support.manual import commands_of, found_in


def until(description, check, seconds=90):
    deadline = time.monotonic() + scaled_timeout(seconds)
    while not (result := check()):
        assert time.monotonic() < deadline, f"timed out waiting for {description}"
        time.sleep(0.5)
    return result


class Reader:
    """Types a tutorial's commands in one folder."""

    def __init__(self, folder, stack, started):
        self.folder, self.stack, self.started = folder, stack, started
        self.environment = os.environ | {"XDG_STATE_HOME": str(folder / "state")}

    def argv(self, line):
        program, *arguments = shlex.split(line)
        start = {"keeper": [sys.executable, "-m", "keeper"], "python": [sys.executable]}
        return [*start.get(program, [program]), *arguments]

    def run(self, line, check=True):
        done = subprocess.run(
            self.argv(line), cwd=self.folder, env=self.environment, stdin=subprocess.DEVNULL,
            capture_output=True, text=True, timeout=scaled_timeout(150), check=False,
        )  # fmt: skip
        print(f"{time.strftime('%X')} $ {line}\n{done.stderr}{done.stdout}", flush=True)
        assert not check or done.returncode == 0, done.stderr
        return done.stdout

    def json(self, line):
        return json.loads(self.run(f"{line} --json", check=False) or "{}")

    def start(self, line):
        """Start a command that keeps running, unless an earlier tutorial has started it."""
        log = self.folder / f"{line.split()[1]}.log"
        if line not in self.started:
            with log.open("w") as out:
                process = subprocess.Popen(
                    self.argv(line), cwd=self.folder, env=self.environment, stdout=out, stderr=out
                )
            self.stack.callback(process.wait, 60)
            self.stack.callback(process.terminate)
            self.started[line] = process
        process, ready = self.started[line], "running in" if "devnet up" in line else "is bonded"
        until(f"{ready!r}", lambda: process.poll() is not None or ready in log.read_text())
        assert process.poll() is None, log.read_text()

    def follow(self, name, before_shock=lambda: None):
        """Run a tutorial, and return the output of each command."""
        page, output = f"tutorials/{name}", {}
        for file, code in found_in(page, r"[Ss]ave \w+ as `(.+?)`.*?```python\n(.*?)```"):
            (self.folder / file).write_text(code)
        for line in commands_of(page):
            if line.startswith("export "):
                self.environment |= dict(pair.split("=") for pair in line.split()[1:])
                continue
            if line.startswith(("keeper devnet up", "keeper network join")):
                self.start(line)
                continue
            if line.startswith("keeper devnet shock"):
                before_shock()
            if line.startswith("keeper status"):
                until("the joiner's bond", lambda line=line: is_bidding(self.json(line)))
            if line.startswith("keeper policy tasks"):
                self.wait_for_a_win(line)
            output[line] = self.run(line)
        return output

    def wait_for_a_win(self, line):
        """Cause another liquidation whenever a busy machine has made the joiner's bid too late."""
        for repeats in range(4):
            until("a task", lambda n=repeats: executed(self.json(line)) or self.late_bids() > n)
            if executed(self.json(line)):
                return
            self.run("keeper devnet shock net --move -3%")

    def late_bids(self):
        return (self.folder / "network.log").read_text().count("Bid not certified")


def is_bidding(status):
    return status.get("sealed_view") and all(wait["code"] != "bond" for wait in status["waits"])


def executed(tasks):
    return [task for task in tasks if task["realised"] is not None]
