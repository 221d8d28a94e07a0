"""Policies start on systems that refuse system calls, and report the isolation that they have."""

import errno
import json
import resource
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from keeper.node.systemd import render
from policies.sandbox import discovery

# Loads a seccomp filter into its own process, and then starts a policy as a node does.
UNDER_FILTER = """
import ctypes, json, struct, sys, trio
from policies.sandbox.process import ChildProcess, PolicySpec
seccomp = ctypes.CDLL("libseccomp.so.2")
seccomp.seccomp_init.restype = ctypes.c_void_p
default, rules = json.loads(sys.argv[1])
rule_set = ctypes.c_void_p(seccomp.seccomp_init(default))
for action, call, tests in rules:
    if (number := seccomp.seccomp_syscall_resolve_name(call.encode())) >= 0:
        packed = b"".join(struct.pack("=IIQQ", *test, 0) for test in tests)
        assert not seccomp.seccomp_rule_add_array(rule_set, action, number, len(tests), packed)
assert not seccomp.seccomp_load(rule_set)

async def main():
    child = await ChildProcess.open(PolicySpec("closer", "policies.closer:Closer"))
    await child.close()
    print(json.dumps([child.isolation.complete, str(child.isolation)]))

trio.run(main)
"""
ALLOW, FAIL = 0x7FFF0000, 0x50000
DIFFERS, EQUALS = 1, 4


@pytest.fixture(autouse=True, scope="module")
def _needs_full_isolation():
    if not (isolation := discovery.isolation()).complete:
        pytest.skip(f"this kernel's policy isolation is {isolation}")


def isolation_under(default, rules):
    command = [sys.executable, "-c", UNDER_FILTER, json.dumps([default, rules])]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_a_policy_starts_where_a_memory_limit_is_refused_as_on_macos():
    sets_the_limit = [(1, EQUALS, resource.RLIMIT_AS), (2, DIFFERS, 0)]
    complete, text = isolation_under(ALLOW, [(FAIL | errno.EINVAL, "prlimit64", sets_the_limit)])
    assert not complete
    assert "refuses a memory limit" in text


def test_a_service_that_blocks_landlock_is_named_as_the_cause():
    complete, text = isolation_under(ALLOW, [(FAIL | errno.EPERM, "landlock_create_ruleset", [])])
    assert not complete
    assert "can read this user's files; the service or container blocks Landlock" in text


def system_calls(names):
    calls = {name for name in names if not name.startswith("@")}
    if groups := set(names) - calls:
        command = ["systemd-analyze", "syscall-filter", *groups]
        lines = subprocess.check_output(command, text=True).splitlines()
        calls |= system_calls([one.strip() for one in lines if one[:1] == " " and "#" not in one])
    return calls


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="no systemd-analyze on the PATH")
def test_the_sandbox_is_intact_under_the_filter_of_the_systemd_unit():
    allowed = set()
    for line in render(Path("/srv/home"), "keeper").splitlines():
        if line.startswith("SystemCallFilter=~"):
            allowed -= system_calls(line.partition("~")[2].split())
        elif line.startswith("SystemCallFilter="):
            allowed |= system_calls(line.partition("=")[2].split())
    complete, text = isolation_under(FAIL | errno.EPERM, [(ALLOW, one, []) for one in allowed])
    assert complete, text
