"""A go-libp2p node in its own process. `go/main.go` lists its settings and commands."""

import json
import os
from base64 import b64encode
from pathlib import Path
from typing import Any

import trio

from p2p.identity import peer_id_text
from p2p.port import Topic
from p2p.transport.gossip_router import MIN_IDONTWANT_BYTES
from tests.support.peers.built_peer import CACHE, LineProcess, build
from tests.support.peers.port_contract import id_of, seed_of


def program() -> Path:
    """Return the node's executable; the first build takes minutes."""
    output = CACHE / "go" / "node"
    command = "go", "build", "-mod=readonly", "-o", str(output), "."
    return build(Path(__file__).with_suffix(""), command, output, CGO_ENABLED="0")


class GoNode(LineProcess):
    """A node on one thread, by default with a full mesh and our IDONTWANT threshold."""

    def __init__(self, index: int, port: int, **settings: Any) -> None:
        defaults = {
            "seed": b64encode(seed_of(index)).decode(),
            "port": port,
            "topics": list(Topic),
            "degree": 64,
            "idontwant": MIN_IDONTWANT_BYTES,
        }
        env = os.environ | {"GOMAXPROCS": "1"}
        super().__init__(program(), json.dumps(defaults | settings), env=env)
        self.me = id_of(index)
        self.port = port
        self.address = f"/ip4/127.0.0.1/tcp/{port}/p2p/{peer_id_text(self.me)}"
        assert self.read()["id"] == peer_id_text(self.me)

    async def ask(self, command: str, peer: bytes, data: bytes = b"", **fields: Any) -> Any:
        self.tell(command=command, peer=peer_id_text(peer), data=b64encode(data).decode(), **fields)
        # The type stubs predate `abandon_on_cancel`.
        return await trio.to_thread.run_sync(self.read, abandon_on_cancel=True)  # type: ignore[call-arg]
