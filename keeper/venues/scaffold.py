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
requires-python = ">=3.14"
dependencies = []

[project.entry-points."keeper.venues"]
{name} = "{name}:KIND"

[tool.setuptools]
py-modules = ["{name}"]
"""

_VENUE = '''"""{title}: a venue for Flowkeeper.

The keeper finds borrowers in the venue's events (`people`), and reads their positions into a market
view with one task per possible liquidation (`view`). Its policy answers with steps, such as a
liquidation and a sale, which this class turns into contract calls (`whole` or `call`).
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
        self.near: tuple[Near, ...] = ()  # the accounts near liquidation in the last view
        self.shadow = False  # whether the keeper only simulates
        self.lacks = ""  # what must be set up before live mode, if anything
        self.refused = ""  # why the venue rejects this keeper's liquidations, if it does
        self.addresses = (market,)  # with `topics`, the log filter for `people`
        self.topics = (BORROWED,)
        # The (token, spender, minimum amount) approvals that the calls need.
        self.allowances: tuple[tuple[bytes, bytes, int], ...] = ()
        # The price in 10**-8 USD and the decimals of each token that the calls can move.
        self.coins: Mapping[Coin, Price] = {{(chain.id, NATIVE): Price(0, 18)}}

    def people(self, logs: Iterable[Log]) -> frozenset[bytes]:
        """Return the borrowers that these events name."""
        return frozenset(log.topics[1][12:] for log in logs if len(log.topics) > 1)

    async def view(self, users: Sequence[bytes], head: Header) -> MarketView:
        """Read the users' positions in few requests, and return those near liquidation."""
        return MarketView(head.ref.number, head.timestamp * 1000, seed_of(head.ref))

    def whole(self, steps: Sequence[Step]) -> Whole | None:
        """Return all steps as one atomic call, or None to send them one by one with `call`."""
        return None

    def call(self, step: Step, before: Sequence[Receipt], tries: int = 0) -> Call:
        """Return a step's call, given the earlier steps' receipts and its own failed attempts."""
        raise ValueError(f"{title}.call does not implement step {{step.id!r}}")

    def acted(self, task: bytes) -> None:
        """Give the borrower's next task a new id. `keeper.venues.port.OpenTasks` can do this."""

    def credited(self, receipts: Sequence[Receipt]) -> int:
        """Return µUSD earned inside the venue, which no token transfer shows."""
        return 0


def parse(chain: ChainId, row: Mapping[str, Any]) -> bytes:
    """Return the market's address from the venue's section of keeper.toml, for `open_venue`."""
    return address_of(row["market"])


async def open_venue(market: bytes, chain: Chain, keeper: bytes) -> {title}:
    """Return the venue. Check here that its contracts match the configuration."""
    return {title}(chain, market, keeper)


KIND = Kind(
    about="{title}",
    needed=frozenset({{"market"}}),  # the required keys of the section
    optional=frozenset(),
    parse=parse,
    open=open_venue,
)
'''

_TEST = '''"""Test that the venue opens from its keeper.toml section and returns a market view."""

import trio

import {name}
from keeper.chain.simulated import SimulatedChain
from keeper.common.units import ChainId


def test_a_section_opens_as_a_venue_with_a_view() -> None:
    chain = SimulatedChain(ChainId(1))

    async def open_and_read() -> None:
        market = {name}.KIND.parse(ChainId(1), {{"market": "0x" + "01" * 20}})
        venue = await {name}.KIND.open(market, chain, bytes(20))
        head = await chain.head()
        view = await venue.view([b"\\x02" * 20], head)
        assert view.view == head.ref.number
        assert len(view.tasks) <= len(view.accounts)
        assert venue.people([]) == frozenset()

    trio.run(open_and_read)
'''

_README = """# {name}

A plug-in that lets Flowkeeper liquidate on another protocol.

These commands need the keeper's virtual environment to be active, with pytest in it. With pipx, run
`pipx inject --editable flowkeeper .` instead. With uv, add `--with-editable .` to the
`uv tool install` that installed the keeper.

```sh
python -m pip install -e . && keeper venue list    # install it; the list then includes {name}
python -m pytest                                   # open the venue on a simulated chain
```

Enable it in keeper.toml:

    [venues.mine]
    kind = "{name}"
    chain = 1
    market = "0x…"

Complete `{name}.py` in this order:

1. `BORROWED` and `people`, which find borrowers in the protocol's events.
2. `view`, which reads their positions and lists a task for each possible liquidation.
3. `whole` or `call`, which build the transactions.

`keeper/venues/perpetual_v2` is a short example. Run the keeper in shadow mode first, in which it
sends nothing.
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
        FileExistsError: the folder already exists.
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
