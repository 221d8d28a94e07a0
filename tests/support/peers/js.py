"""js-libp2p, the development peer: fetched once into `.cache/npm`, pinned; absent node skips."""

from pathlib import Path
from typing import Any

from tests.support.cached_packages import npm_folder
from tests.support.peers.built_peer import LineProcess

PACKAGES = (
    "libp2p@3.3.11",
    "@chainsafe/libp2p-noise@17.0.0",
    "@chainsafe/libp2p-yamux@8.0.1",
    "@libp2p/gossipsub@17.1.1",
    "@libp2p/tcp@11.0.28",
    "@libp2p/identify@4.1.14",
    "@libp2p/ping@3.1.13",
)
POLYFILL = """Promise.withResolvers ??= function () {
  let resolve, reject; const promise = new Promise((a, b) => { resolve = a; reject = b })
  return { promise, resolve, reject } }
"""


class JsNode(LineProcess):
    """One js-libp2p process."""

    def __init__(self, seed: bytes, port: int, *topics: str) -> None:
        folder = npm_folder("libp2p", *PACKAGES)
        (polyfill := folder / "polyfill.mjs").write_text(POLYFILL)
        (program := folder / "node.mjs").write_text(Path(__file__).with_suffix(".mjs").read_text())
        super().__init__("node", "--import", polyfill, program, seed.hex(), str(port), *topics)

    def until(self, key: str) -> dict[str, Any]:
        while key not in (value := self.read()):
            pass
        return value
