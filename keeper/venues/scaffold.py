"""Generate the package of `keeper venue new`, which adds a kind of venue and has its own test.

NAME/pyproject.toml       the entry point in `keeper.venues`
NAME/NAME.py              a venue that finds borrowers by an event and has no tasks yet
NAME/test_NAME.py         parses a section, opens the venue, and reads a view on a simulated chain
NAME/README.md            the parts to fill in, in order
"""

import keyword
from pathlib import Path

_PROJECT = """[build-system]
requires = ["setuptools>=77"]
build-backend = "setuptools.build_meta"

[project]
name = "{dist}"
version = "0.1.0"
description = "A venue for Flowkeeper."
requires-python = ">=3.11"
dependencies = ["flowkeeper"]

[project.entry-points."keeper.venues"]
{name} = "{name}:KIND"

[tool.setuptools]
py-modules = ["{name}"]
"""

_VENUE = '''"""{title}: a venue for Flowkeeper.

events -> borrowers -> a view with tasks -> the policy's steps -> calls
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from keeper.chain.port import Chain, Header, Log, Receipt
from keeper.common.hashing import type_hash
from keeper.common.plan import Step
from keeper.common.units import ChainId
from keeper.contracts.port import Call
from keeper.transactions.profit import NATIVE, Coin, Price
from keeper.venues.kinds import Kind, address_of
from keeper.venues.port import Near, Whole, seed_of
from policies.api import MarketView

BORROWED = type_hash("Borrow(address,uint256)")
"""The event whose first indexed argument is a borrower."""


class {title}:
    """One market on one chain; `keeper.venues.port.Venue` documents each member."""

    def __init__(self, chain: Chain, market: bytes, keeper: bytes) -> None:
        self.chain, self._market, self._keeper = chain, market, keeper
        self.near: tuple[Near, ...] = ()
        self.shadow, self.lacks, self.refused = False, "", ""
        self.addresses = (market,)
        self.topics = (BORROWED,)
        self.allowances: tuple[tuple[bytes, bytes, int], ...] = ()
        self.coins: Mapping[Coin, Price] = {{(chain.id, NATIVE): Price(0, 18)}}

    def people(self, logs: Iterable[Log]) -> frozenset[bytes]:
        """Return the borrowers that these events name."""
        return frozenset(log.topics[1][12:] for log in logs if len(log.topics) > 1)

    async def view(self, users: Sequence[bytes], head: Header) -> MarketView:
        """Return users near liquidation, with their tasks: read them here, in few requests."""
        return MarketView(head.ref.number, head.timestamp * 1000, seed_of(head.ref))

    def whole(self, steps: Sequence[Step]) -> Whole | None:
        """Return an act as one call, or None to send its steps one by one."""
        return None

    def call(self, step: Step, before: Sequence[Receipt], tries: int = 0) -> Call:
        """Return the call of a step."""
        raise ValueError(f"step {{step.id!r}} is not known here")

    def acted(self, task: bytes) -> None:
        """Give the borrower's next task a new id; `port.OpenTasks` keeps them."""

    def credited(self, receipts: Sequence[Receipt]) -> int:
        """Return µUSD earned inside the venue, which no token transfer shows."""
        return 0


def parse(chain: ChainId, row: Mapping[str, Any]) -> bytes:
    """Return what `open_venue` needs of a section of keeper.toml."""
    return address_of(row["market"])


async def open_venue(what: bytes, chain: Chain, keeper: bytes) -> {title}:
    """Return the venue; check here that its contracts match the section."""
    return {title}(chain, what, keeper)


KIND = Kind("{title}", frozenset({{"market"}}), frozenset(), parse, open_venue)
'''

_TEST = '''"""The kind is read from a section, and its venue returns a view."""

import trio

import {name}
from keeper.chain.port import BlockRef, Header
from keeper.chain.simulated import SimulatedChain
from keeper.common.units import ChainId


def test_a_section_opens_as_a_venue_with_a_view() -> None:
    chain = SimulatedChain(ChainId(1))

    async def look() -> None:
        what = {name}.KIND.parse(ChainId(1), {{"market": "0x" + "01" * 20}})
        venue = await {name}.KIND.open(what, chain, bytes(20))
        head = await chain.head()
        view = await venue.view([b"\\x02" * 20], head)
        assert view.view == head.ref.number
        assert len(view.tasks) <= len(view.accounts)
        assert venue.people([]) == frozenset()

    trio.run(look)
'''

_README = """# {name}

A kind of venue for Flowkeeper.

    pip install -e . && keeper venue list       it is there
    pytest                                      it returns a view

In keeper.toml:

    [venues.mine]
    kind = "{name}"
    chain = 1
    market = "0x…"

Fill in, in `{name}.py`: `BORROWED` and `people`, then `view` with tasks, then `whole` or `call`.
`keeper/venues/morpho_blue` is a short example. Run it in shadow mode first.
"""


def files_of(name: str) -> dict[str, str]:
    """Return path → text of a new package.

    Raises:
        ValueError: the name cannot be a module.
    """
    if not name.isidentifier() or keyword.iskeyword(name) or not name.islower():
        raise ValueError(f"{name!r} is not a lower-case Python name, such as my_market")
    title = "".join(part.capitalize() for part in name.split("_"))
    placeholders = {"name": name, "dist": name.replace("_", "-"), "title": title}
    return {
        "pyproject.toml": _PROJECT.format(**placeholders),
        f"{name}.py": _VENUE.format(**placeholders),
        f"test_{name}.py": _TEST.format(**placeholders),
        "README.md": _README.format(**placeholders),
    }


def write(folder: Path, name: str) -> list[Path]:
    """Write a new package into `folder/name` and return its files.

    Raises:
        ValueError: the name cannot be a module.
        FileExistsError: the folder is there already.
    """
    files = files_of(name)
    root = folder / name
    root.mkdir(parents=True)
    paths = []
    for file, text in files.items():
        path = root / file
        path.write_text(text, encoding="utf-8")
        paths.append(path)
    return paths
