"""The kernel keeps a policy away from files, sockets and processes.

Every target is a file, a loopback socket or a process that the test itself creates.
"""

import json
import socket
import sqlite3
import stat
import subprocess
import sys
from contextlib import closing
from dataclasses import replace

import pytest

from policies import api
from policies.backtest.runner import Settings, run_policy
from policies.sandbox import discovery
from policies.sandbox.kernel import Isolation
from policies.sandbox.own_files import files_of
from policies.sandbox.process import ChildProcess, PolicyFault, PolicySpec, child_command
from tests.support.policies.price_records import convert
from tests.support.policies.views import market_view

POLICY = """
import msgspec
from policies.api import *

class Config(msgspec.Struct): ...

class Policy:
    manifest = Manifest(kind=Kind.LIQUIDATION, config=Config)
    def __init__(self, config): ...
    def decide(self, view, state):
        return [{decision} for task in view.tasks], state
"""
# Runs without the audit hook, so only the kernel can refuse.
ATTEMPTS = """
import json, os, resource, socket, sys
from policies.sandbox.kernel import confine
folder, port, other = sys.argv[2], int(sys.argv[3]), int(sys.argv[4])
os.chdir(folder)
confine([*sys.path, folder])
outcomes = {}
for attempt in [
    "open('secret').read()",
    "open('home/keys/operator.key').read()",
    "open('link.py').read()",
    "open('module.py', 'a')",
    "open('new', 'w')",
    "os.open('module.py', os.O_RDONLY | os.O_TRUNC)",
    "os.truncate('secret', 0)",
    "os.chmod('secret', 0o644)",
    "os.utime('secret')",
    "os.rename('secret', 'secret.py')",
    "os.link('secret', 'secret.py')",
    "os.remove('secret')",
    "open(f'/proc/{other}/environ').read()",
    "socket.socket().connect(('127.0.0.1', port))",
    "socket.socket(type=socket.SOCK_DGRAM)",
    "socket.socket(socket.AF_UNIX)",
    "os.kill(other, 0)",
    "os.fork() or os._exit(0)",
    "resource.setrlimit(resource.RLIMIT_CORE, (0, 0))",
    "open('module.py').read()",
]:
    try:
        eval(attempt)
    except (PermissionError, ValueError):
        continue
    outcomes[attempt] = True
print(json.dumps(list(outcomes)))
"""


@pytest.fixture(scope="module")
def confined():
    isolation = discovery.isolation()
    if not isolation.complete:
        pytest.skip(f"this kernel's policy isolation is {isolation}")


def policy_in(folder, preamble="", decision="Skip(task.task, '')"):
    (folder / "policy.py").write_text(preamble + POLICY.format(decision=decision))
    return PolicySpec("policy", f"{folder / 'policy.py'}:Policy")


def record_in(folder):
    (folder / "eth.csv").write_text("time,price\n1700000000,2000\n1700000060,1500\n")
    return folder / "eth.fkrec", convert(folder / "eth.csv", folder / "eth.fkrec", 20, 1, 10_000)


async def first_answer(spec):
    child = await ChildProcess.open(replace(spec, mem_mb=1_024), 60, quiet=True)
    try:
        view = market_view(7)
        return await child.decide(api.encoder().encode(api.Request(view, b"")), view.view)
    finally:
        await child.close()


@pytest.mark.usefixtures("confined")
def test_the_kernel_allows_nothing_but_reading_modules(tmp_path):
    (tmp_path / "home/keys").mkdir(parents=True)
    for name in ("secret", "home/keys/operator.key", "module.py"):
        (tmp_path / name).write_text("text")
    (tmp_path / "secret").chmod(0o600)
    (tmp_path / "link.py").symlink_to(tmp_path / "secret")
    waiting = [sys.executable, "-S", "-c", "import sys; sys.stdin.read()"]
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        subprocess.Popen(waiting, stdin=subprocess.PIPE) as other,
    ):
        arguments = str(tmp_path), str(server.getsockname()[1]), str(other.pid)
        done = subprocess.run(child_command("policies:", ATTEMPTS, *arguments), capture_output=True)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout) == ["open('module.py').read()"]
    assert (tmp_path / "secret").read_text() == (tmp_path / "module.py").read_text() == "text"
    assert stat.S_IMODE((tmp_path / "secret").stat().st_mode) == 0o600


@pytest.mark.usefixtures("confined")
async def test_no_way_of_loading_a_policy_can_read_a_database_beside_it(tmp_path):
    with closing(sqlite3.connect(tmp_path / "keeper.db")) as database:
        database.execute("CREATE TABLE t (x)")
    spec = policy_in(
        tmp_path,
        f"import sqlite3\nsqlite3.connect('{tmp_path}/keeper.db').execute('SELECT x FROM t')\n",
    )
    record, ticks = record_in(tmp_path)
    with pytest.raises(PolicyFault, match="unable to open database"):
        discovery.describe(spec.target)
    with pytest.raises(PolicyFault, match="unable to open database"):
        await first_answer(spec)
    with pytest.raises(PolicyFault, match="unable to open database"):
        await run_policy(spec, record, Settings(), ticks)


async def test_numpy_threads_and_neighbouring_modules_work_in_the_sandbox(tmp_path):
    (tmp_path / "helpers/deep").mkdir(parents=True)  # a namespace package
    (tmp_path / "helpers/deep/words.py").write_text("WORD = 'found'")
    preamble = (
        "import decimal, hashlib, random, sqlite3, threading, numpy.linalg, numpy.random\n"
        "from helpers.deep.words import WORD\n"
        "sqlite3.connect(':memory:').execute('SELECT 1')\n"
        "thread = threading.Thread(target=numpy.linalg.inv, args=([[2]],))\n"
        "thread.start(); thread.join()\n"
    )
    answer = await first_answer(policy_in(tmp_path, preamble, "Skip(task.task, WORD)"))
    assert {decision.why for decision in answer.decisions} == {"found"}


@pytest.mark.parametrize(
    ("price", "field"),
    [("2**70", r"Act\.price needs 72 bits, but the field holds 64"), ("0.5", r".*`\$\.price`")],
)
async def test_an_invalid_decision_is_named_by_view_task_and_field(tmp_path, price, field):
    spec = policy_in(tmp_path, decision=f"Act(task.task, {price}, Wide(1), 1, '')")
    with pytest.raises(PolicyFault, match=rf"view 7, task [0-9a-f]{{12}}: {field}"):
        await first_answer(spec)
    record, ticks = record_in(tmp_path)
    with pytest.raises(PolicyFault, match=rf"view \d+, task [0-9a-f]{{12}}: {field}"):
        await run_policy(spec, record, Settings(), ticks)


def test_incomplete_isolation_names_what_is_exposed():
    assert str(Isolation()).startswith("none: a malicious policy can do everything")
    assert "can read this user's files" in str(Isolation(seccomp=True))
    assert "use local sockets" in str(Isolation(landlock=1, namespace=True))
    assert not Isolation(landlock=1, namespace=True).complete


async def test_a_helper_module_reads_the_table_that_it_names(tmp_path):
    (tmp_path / "weights.csv").write_text("7")
    (tmp_path / "private.csv").write_text("8")
    (tmp_path / "model.py").write_text("WEIGHT = open('weights.csv').read()")
    (tmp_path / "unrelated.py").write_text("open('private.csv')")
    spec = policy_in(tmp_path, "import pickle, model\n", "Skip(task.task, model.WEIGHT)")
    assert (await first_answer(spec)).decisions[0].why == "7"
    assert {name for name in files_of(spec.target) if ".csv" in name} == {"weights.csv"}


async def test_a_module_outside_the_policys_folder_is_refused_with_the_rule(tmp_path):
    (tmp_path / "mine").mkdir()
    (tmp_path / "common.py").write_text("")
    spec = policy_in(tmp_path / "mine", "import sys\nsys.path.append('..')\nimport common\n")
    with pytest.raises(PolicyFault, match="only the modules in its own folder"):
        await first_answer(spec)
