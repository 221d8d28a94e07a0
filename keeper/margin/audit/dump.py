"""Write and read the tick file, the offline input of `keeper audit risk` and `breaker`.

msgpack [magic, version, parameters, prices, funding, ages, book, board]

The file holds the margin inputs of one tick: the book (all accounts' positions), the marks (prices,
funding and the age of each chain's state) and the board (the tripped circuit breakers).
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from keeper.common.errors import LocalError
from keeper.common.storage.codec import Codec, Inline, OmitDefault
from keeper.common.storage.files import read_file
from keeper.common.units import PPM, ChainId
from keeper.margin import positions
from keeper.margin.breaker import Board
from keeper.margin.marks import Marks
from keeper.margin.positions import Positions
from keeper.settings.parameters import Parameters

MAGIC = "flowkeeper-tick"
VERSION = 1
MAX_BYTES = 256 << 20
"""Size limit of a tick file."""


@dataclass(frozen=True, slots=True)
class TickFile:
    """The positions, marks, epoch parameters and tripped breakers of one tick."""

    parameters: Parameters
    marks: Marks
    book: Positions
    board: Board = ()
    usual_ages: Mapping[ChainId, int] = field(default_factory=dict)
    """The seconds of a Bitcoin-family chain's age that its breaker does not count."""
    ignores_cascade_multiplier: bool = True
    """False only in files up to 0.4.0, whose cascade breaker read more than simulated bad debt."""


@dataclass(frozen=True, slots=True)
class _DumpFile:
    """The file's fields in order. The defaults are those of the releases that lacked a field."""

    magic: str
    version: int
    parameters: bytes
    prices: Mapping[bytes, int]
    # `Inline` writes a key's chain, venue and market without a nested list.
    funding: Mapping[Inline[tuple[ChainId, bytes, bytes]], int]
    ages: Mapping[ChainId, int]
    book: bytes
    board: Board
    fixed_latency: OmitDefault[bool] = False
    payable: OmitDefault[Mapping[ChainId, int]] = field(default_factory=dict)
    usual_ages: OmitDefault[Mapping[ChainId, int]] = field(default_factory=dict)
    ignores_cascade_multiplier: OmitDefault[bool] = False


_CODEC = Codec[_DumpFile](_DumpFile)


def dump(tick: TickFile) -> bytes:
    """Return the file's bytes."""
    marks = tick.marks
    contents = marks.prices, marks.funding, marks.ages, positions.dump(tick.book), tick.board
    return _CODEC.encode(
        _DumpFile(
            MAGIC,
            VERSION,
            tick.parameters.encode(),
            *contents,
            not marks.counts_ages,
            marks.payable,
            tick.usual_ages,
            tick.ignores_cascade_multiplier,
        )
    )


def load(raw: bytes, where: str = "") -> TickFile:
    """Return the tick of a file's bytes.

    Raises:
        LocalError: the bytes are not a tick file of this version.
    """
    try:
        file = _CODEC.decode(raw)
        if file.magic != MAGIC or file.version != VERSION:
            raise ValueError(f"version {file.version!r} of {file.magic!r}")
        if min((*file.prices.values(), *file.ages.values()), default=0) < 0:
            raise ValueError("a price or an age is below zero")
        if not all(0 <= share <= PPM for share in file.payable.values()):
            raise ValueError("a payable share is not between 0 and 1")
        parameters = Parameters.decode(file.parameters)
        marks = Marks(
            file.prices,
            file.funding,
            parameters.margin,
            file.ages,
            file.payable,
            counts_ages=not file.fixed_latency,
        )
        breakers = file.board, file.usual_ages, file.ignores_cascade_multiplier
        return TickFile(parameters, marks, positions.load(file.book), *breakers)
    except ValueError as error:
        raise LocalError(
            f"not a tick file: {error}",
            where=where,
            remedy="`keeper.margin.audit.dump.dump` writes such a file",
        ) from error


def read(path: Path) -> TickFile:
    """Return the tick of a file.

    Raises:
        LocalError: the file cannot be read, or is not a tick file.
    """
    try:
        raw = read_file(path, MAX_BYTES)
    except OSError as error:
        raise LocalError(f"cannot read the tick: {error.strerror}", where=str(path)) from error
    except ValueError as error:
        raise LocalError(f"cannot read the tick: {error}", where=str(path)) from error
    return load(raw, str(path))
