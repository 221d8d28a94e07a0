"""Apply a user's `--column ROLE=NAME` to a table, and say which column was taken for what."""

import re
from collections.abc import Mapping, Sequence

ORDER_ROLES = (
    "time", "origin", "destination", "amount", "fee", "payment", "deadline", "token", "fee_token",
)  # fmt: skip
PRICE_ROLES = {
    "time": "unix", "open": "open", "high": "high", "low": "low", "close": "close",
    "price": "close", "market": "symbol",
}  # fmt: skip
ACCOUNT_ROLES = {
    "account": "account", "asset": "asset", "amount": "amount", "kind": "kind", "side": "side",
    "entry": "entry", "mark": "price", "margin": "margin",
}  # fmt: skip
"""The name that a reader prefers for each role. One command can read both prices and accounts."""
ABSENT = "none"
"""The name with which a user says that no column of orders has a role."""


def normalized(name: str) -> str:
    """Return a column's name without letter case, spaces and punctuation."""
    return re.sub(r"[\W_]", "", name.casefold())


class ColumnChoices:
    """The columns that a user has named for the roles of one reader.

    Raises:
        ValueError: a text is not ROLE=NAME, or its role is neither the reader's nor in `others`.
    """

    def __init__(
        self,
        texts: Sequence[str],
        roles: Sequence[str] | Mapping[str, str],
        others: Sequence[str] | Mapping[str, str] = (),
    ) -> None:
        self.names: dict[str, str] = {}
        for text in texts:
            role, _, name = (part.strip() for part in text.partition("="))
            if not name or role.casefold() not in (*roles, *others):
                raise ValueError(
                    f"--column takes ROLE=COLUMN, not {text!r}; the roles are {', '.join(roles)}"
                )
            if role.casefold() in roles:
                self.names[role.casefold()] = name

    def positions(self, header: Sequence[str]) -> dict[str, int]:
        """Return the position of each named column that a header has, by its role."""
        cells = [normalized(cell) for cell in header]
        return {
            role: header.index(name) if name in header else cells.index(normalized(name))
            for role, name in self.names.items()
            if normalized(name) in cells
        }

    def check(self, header: Sequence[str], may_lack: Sequence[str] = ()) -> None:
        """Refuse a name that a header lacks, unless it is `ABSENT` for a role in `may_lack`."""
        for role, name in self.names.items():
            if role not in self.positions(header) and not (name == ABSENT and role in may_lack):
                raise ValueError(f"it has no column {name!r} among {listed(header)}")

    def renamed(self, header: Sequence[str], roles: Mapping[str, str]) -> list[str]:
        """Return a header in which only the named columns have their roles' preferred names."""
        chosen = {at: roles[role] for role, at in self.positions(header).items()}
        return [
            chosen.get(at, "unread" if normalized(cell) in chosen.values() else cell)
            for at, cell in enumerate(header)
        ]


def listed(names: Sequence[str]) -> str:
    """Return the first names of columns for a message."""
    return ", ".join(f"`{name[:40]}`" for name in names[:20]) + ", …" * (len(names) > 20)


def taken_text(header: Sequence[str], positions: Mapping[str, int]) -> str:
    """Return which column was taken for each role."""
    return ", ".join(f"`{header[at][:40]}` as {role}" for role, at in positions.items())
