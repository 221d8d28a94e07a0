"""Play the founding scenario on five hosts. Run this module under `unshare --net`.

    this namespace 10.77.0.100 (chains, founder) ── bridge ─┬─ operators 0 and 4, public
                                                            ├─ slow link ─ operator 1, public
                                                            └─ slow link ─ NAT ─ operators 2, 3

Each of operators 2 and 3 has a router of its own that drops incoming dials. No namespace has a
route out. Slow links are copied between two TAP devices, because some kernels lack netem.
"""

import fcntl
import json
import os
import random
import select
import struct
import subprocess
import sys
import threading
import time
from collections import deque
from contextlib import ExitStack, suppress
from pathlib import Path

import trio

from keeper.devnet.operators import Machine
from keeper.devnet.scenarios import founding

DELAY_S, LOSS = 0.02, 0.01
"""In each direction of a slow link."""
CHAINS = "10.77.0.100"
_TUNSETIFF, _TAP_WITHOUT_HEADER = 0x400454CA, 0x1002
_NAT = """table ip nat {
    chain out { type nat hook postrouting priority 100; oifname eth0 masquerade; }
    chain self { type filter hook input priority 0; iifname eth0 ip protocol tcp drop; }
}"""


def _run(prefix: tuple[str, ...], *commands: str) -> None:
    subprocess.run([*prefix, "sh", "-ec", "\n".join(commands)], check=True)


class Lab:
    """Makes the namespaces and carries the packets of slow links."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack, self.lost = stack, 0
        self._other_end: dict[int, int] = {}
        _run((), "ip link set lo up", "ip link add br0 up type bridge")
        _run((), f"ip addr add {CHAINS}/24 dev br0")

    def _namespace(self) -> tuple[int, tuple[str, ...]]:
        """Return a process that holds a new namespace until our end of its input closes."""
        command = ["unshare", "--net", "sh", "-c", "ip link set lo up; echo; exec cat"]
        holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._stack.enter_context(holder)
        assert holder.stdout is not None
        holder.stdout.readline()
        return holder.pid, ("nsenter", f"--net=/proc/{holder.pid}/ns/net")

    def _tap(self, name: str) -> int:
        device = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH", name.encode(), _TAP_WITHOUT_HEADER))
        return device

    def public(self, number: int, *, slow: bool) -> Machine:
        """Return a host on the bridge."""
        pid, prefix = self._namespace()
        near, far = f"near{number}", f"far{number}"
        if slow:
            near_tap, far_tap = self._tap(near), self._tap(far)
            self._other_end |= {near_tap: far_tap, far_tap: near_tap}
        else:
            _run((), f"ip link add {near} type veth peer name {far}")
        _run((), f"ip link set {near} master br0 up", f"ip link set {far} netns {pid}")
        address = f"10.77.0.{number}"
        _run(prefix, f"ip link set {far} name eth0 up", f"ip addr add {address}/24 dev eth0")
        return Machine(address, prefix)

    def behind_nat(self, number: int) -> Machine:
        """Return a host that can only dial out."""
        router, (pid, prefix) = self.public(number, slow=True), self._namespace()
        _run(
            router.prefix,
            f"ip link add lan up type veth peer name eth0 netns {pid}",
            "ip addr add 192.168.0.1/24 dev lan",
            "echo 1 > /proc/sys/net/ipv4/ip_forward",
            f"echo '{_NAT}' | nft -f -",
        )
        _run(prefix, "ip link set eth0 up", "ip addr add 192.168.0.2/24 dev eth0")
        _run(prefix, "ip route add 10.77.0.0/24 via 192.168.0.1")
        return Machine(router.address, prefix)

    def carry(self) -> None:
        """Delay and drop packets until the process ends."""
        rng, queue = random.Random(1), deque[tuple[float, int, bytes]]()
        while True:
            wait = max(0.0, queue[0][0] - time.monotonic()) if queue else None
            for device in select.select(list(self._other_end), [], [], wait)[0]:
                with suppress(OSError):
                    packet = os.read(device, 65536)
                    if rng.random() < LOSS:
                        self.lost += 1
                    else:
                        queue.append((time.monotonic() + DELAY_S, self._other_end[device], packet))
            while queue and queue[0][0] <= time.monotonic():
                with suppress(OSError):
                    os.write(*queue.popleft()[1:])


def main(folder: Path, cache: Path) -> None:
    """Print the scenario's report."""
    links = subprocess.check_output(["ip", "-oneline", "link", "show", "up"])
    assert not links, "run this in a new network namespace"
    with ExitStack() as stack:
        lab = Lab(stack)
        machines = [lab.public(1, slow=False), lab.public(2, slow=True)]
        machines += [lab.behind_nat(3), lab.behind_nat(4), lab.public(5, slow=False)]
        threading.Thread(target=lab.carry, daemon=True).start()
        hosts = founding.Hosts(machines, CHAINS)
        report = trio.run(founding.run, folder, cache, _say, hosts)
    sys.stdout.write(json.dumps(report | {"packets_lost": lab.lost}))


def _say(text: str) -> None:
    sys.stderr.write(f"{time.strftime('%X')} {text}\n")


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
