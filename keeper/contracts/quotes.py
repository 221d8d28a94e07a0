"""Decode the terms of a due order, and encode the calls that fill it at a quote.

    terms   size 88 | end of the quote 46 | the feed's round 58 | limit 59 | market 4 | closes 1

An account's oldest order is *due*, and `Perps` logs its terms. A *quote* is the committee's price
for exactly these terms. Venues take quotes from contract version 7 on.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple, Self

from keeper.common.hex_input import read_bytes
from keeper.contracts import encode_call
from keeper.contracts.port import Call
from keeper.settings.network import ChainSpec

QUOTE_S = 90
"""The order delay of a venue that gets quotes. A quote is valid this long after an order is due."""
_FIRST_SPECIAL_LIMIT = 2**59 - 4
"""The limits from here on mark the orders of triggers and flows, which take any price."""


class DueTerms(NamedTuple):
    """The terms of a due order.

    Args:
        size: the signed change of the position. It is 0 for a close without a position.
        expiry: the last second in which a quote is valid.
        limit_e8: the worst price that the owner accepts; 0 for any.
        market_index: the market's place in `Perps.markets`.
        closes: whether it reduces a position.
        is_trigger: whether a trigger has placed it.
    """

    size: int
    expiry: int
    limit_e8: int
    market_index: int
    closes: bool
    is_trigger: bool

    @classmethod
    def decode(cls, terms: bytes) -> Self:
        """Return the fields of the 32 bytes that `Due` logs."""
        word = int.from_bytes(terms, signed=True)
        limit = word >> 5 & 2**59 - 1
        return cls(
            size=word >> 168,
            expiry=word >> 122 & 2**46 - 1,
            limit_e8=limit if limit < _FIRST_SPECIAL_LIMIT else 0,
            market_index=word >> 1 & 15,
            closes=bool(word & 1),
            is_trigger=limit >> 1 == _FIRST_SPECIAL_LIMIT >> 1,
        )

    @property
    def buys(self) -> bool:
        """Whether a higher price is worse for its owner."""
        return self.size > 0

    @property
    def due_at(self) -> int:
        """The time of the block in which it became due."""
        return self.expiry - QUOTE_S

    def allows(self, price_e8: int) -> bool:
        """Return whether the order trades at a price. Otherwise its limit cancels it."""
        if not self.limit_e8:
            return True
        return price_e8 <= self.limit_e8 if self.buys else price_e8 >= self.limit_e8


class LoggedDue(NamedTuple):
    """An order that has become its account's oldest. `word` is its terms as they were logged."""

    number: int
    word: bytes
    terms: DueTerms

    @classmethod
    def logged(cls, data: bytes) -> Self:
        """Return the order in the data of a `Due` log."""
        return cls(int.from_bytes(data[:32]), data[32:64], DueTerms.decode(data[32:64]))


@dataclass(frozen=True, slots=True)
class VotedQuote:
    """A quote with everything that a venue needs to take it. Anyone may send it.

    Args:
        account, number, terms: the order.
        price_e8: its price. A price of 0 renews an order whose quotes have expired.
        epoch, view: the view that contains the quote.
        proof: of the quote under that view's root.
        votes: the call data of `Snapshots.ensure_votes` for that view.
    """

    account: bytes
    number: int
    terms: bytes
    price_e8: int
    epoch: int
    view: int
    proof: tuple[bytes, ...]
    votes: bytes

    @classmethod
    def from_json(cls, value: Mapping[str, Any]) -> Self:
        """Return the `quote` of a keeper's route /quotes.

        Raises:
            ValueError: it is malformed.
        """
        try:
            return cls(
                account=read_bytes(value["account"], 32),
                number=_unsigned(value["number"], 64),
                terms=read_bytes(value["terms"], 32),
                price_e8=_unsigned(value["price_e8"], 64),
                epoch=_unsigned(value["epoch"], 32),
                view=_unsigned(value["view"], 64),
                proof=tuple(read_bytes(node, 32) for node in value["proof"]),
                votes=bytes.fromhex(value["votes"].removeprefix("0x")),
            )
        except (AttributeError, KeyError, TypeError) as error:
            raise ValueError(f"malformed quote: {error!r}") from error

    def votes_call(self, spec: ChainSpec) -> Call:
        """Return the call that stores the view's root. It reverts if the root is stored."""
        return Call(spec.id, spec.contract("Snapshots") or b"", self.votes)

    def fill_call(self, spec: ChainSpec, payee: bytes) -> Call:
        """Return the call that fills the order once the root is stored. `payee` gets the fee."""
        arguments = self.account, payee, self.price_e8, self.epoch, self.view, self.proof
        data = encode_call("Perps", "fill_quoted", *arguments)
        return Call(spec.id, spec.contract("Perps") or b"", data)


def _unsigned(value: object, bits: int) -> int:
    if type(value) is not int or not 0 <= value < 2**bits:
        raise ValueError(f"malformed quote: {value!r} is not a number of {bits} bits")
    return value
