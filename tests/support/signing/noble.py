"""The development peer @noble/curves, fetched once into .cache/npm; absent node skips a test."""

from pathlib import Path
from typing import Any

from tests.support.cached_packages import npm_folder
from tests.support.peers.built_peer import LineProcess


class Noble(LineProcess):
    """A node process that signs with that package."""

    def __init__(self) -> None:
        folder = npm_folder("noble", "@noble/curves@2.4.0")
        super().__init__("node", Path(__file__).with_suffix(".mjs"), folder)

    def ask(self, command: str, **fields: Any) -> dict[str, Any]:
        self.tell(command=command, **fields)
        return self.read()
