"""Name the keepers' bidding policies, where this node knows them.

The protocol does not reveal a policy. The homes of a devnet lie beside the folder `FOLDER`, in
which each keeper writes its policies' names into a file that is named by its address.
"""

from contextlib import suppress
from itertools import islice
from pathlib import Path

from keeper.common.text import printable
from keeper.node.policy_runtime.control import PolicyControl
from policies.api import Kind

FOLDER = "policy-names"
MAX_FILES, MAX_LENGTH = 64, 80
"""More keepers than one machine runs, and more characters than the page shows."""


class PolicyNames:
    """The names of this keeper's policies, and of the others on its devnet."""

    def __init__(self, home: Path, me: bytes, control: PolicyControl) -> None:
        self._folder, self._me, self._control = home.parent / FOLDER, me, control
        self._shared = ""

    def _own(self) -> str:
        running = (self._control.kinds.get(kind) for kind in (Kind.LIQUIDATION, Kind.FILLING))
        return ", ".join(control.spec.name for control in running if control)

    def share(self) -> None:
        """Write this keeper's names if they have changed."""
        if (names := self._own()) != self._shared:
            self._shared = names
            with suppress(OSError):  # only a devnet has the folder
                (self._folder / self._me.hex()).write_text(names)

    def known(self) -> dict[bytes, str]:
        """Return the names by keeper."""
        names = {}
        for path in islice(self._folder.glob("*"), MAX_FILES):
            with suppress(OSError, ValueError), path.open() as file:
                names[bytes.fromhex(path.name)] = printable(file.read(MAX_LENGTH))
        return names | {self._me: self._own()}
