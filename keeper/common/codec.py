"""Agreed state as bytes: its fields are declared once, by their types.

    a type ──▶ Codec ─┬▶ encode: msgpack, the same bytes at every keeper
                      └▶ decode: the value of exactly such bytes, or ValueError

    int, bytes, str, bool, enum    as it is           Wide       an int of any size, as text
    dataclass, tuple[A, B]         a list             Word       an int, as 32 bytes
    tuple[T, ...]                  a list             Spread[T]  its items, in the list around it
    Mapping[K, V]                  rows [K, V] by K   Named[V]   has its key in it: a row is V
    dataclass | None               a list, or none in it

What is read grows no larger than its bytes. A field that a format got later is `Later`: while it is
at its default it is left out, so older bytes open and stay the same. Neighbours that are `Together`
under one name share a list. What is large and mostly stays the very same object is `Kept`: it is
packed once.

Every view packs all state, so a codec is compiled as dataclasses are: into the expression that one
would have written by hand. Only names of types and fields are in it.
"""

import dataclasses
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from itertools import groupby
from types import GenericAlias, NoneType, UnionType
from typing import (
    Annotated,
    Any,
    Generic,
    NamedTuple,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

import msgspec

from keeper.common.memoize import once

T = TypeVar("T")


_Function = Callable[[Any], Any]


class _Way(Enum):
    TEXT, WORD, SPREAD, NAMED, LATER, KEPT = range(6)


class Together(NamedTuple):
    """Joins fields of a dataclass into one list: `Annotated[int, Together("window")]`."""

    name: str


Wide = Annotated[int, _Way.TEXT]
Word = Annotated[int, _Way.WORD]
Spread = Annotated[T, _Way.SPREAD]
Named = Annotated[T, _Way.NAMED]
Later = Annotated[T, _Way.LATER]
Kept = Annotated[T, _Way.KEPT]


class Codec(Generic[T]):
    """The canonical bytes of one type."""

    def __init__(self, kind: Any, *, blank: T | None = None) -> None:
        """Make the codec of a type.

        Args:
            kind: the type.
            blank: the value whose bytes are none.
        """
        self._name, self._blank = getattr(kind, "__name__", str(kind)), blank
        self._pack, self._read, shape = _Compiler().functions(kind)
        self._decoder = msgspec.msgpack.Decoder(shape)

    def encode(self, value: T) -> bytes:
        """Return the canonical bytes."""
        return b"" if value == self._blank else msgspec.msgpack.encode(self._pack(value))

    def decode(self, raw: bytes) -> T:
        """Return the value of canonical bytes.

        Raises:
            ValueError: `encode` never wrote these bytes.
        """
        if not raw and self._blank is not None:
            return self._blank
        try:
            value: T = self._read(self._decoder.decode(raw))
            exact = self.encode(value) == raw
        except (ValueError, OverflowError, RecursionError) as error:
            raise ValueError(f"malformed {self._name}: {error}") from error
        if not exact:
            raise ValueError(f"malformed {self._name}: the bytes are not canonical")
        return value


class _Form(NamedTuple):
    """How values of a type travel.

    Args:
        shape: type of what msgpack holds.
        pack: expression of a value → that of what is packed of it.
        read: the way back.
    """

    shape: Any
    pack: Callable[[str], str] = str
    read: Callable[[str], str] = str

    @property
    def is_plain(self) -> bool:
        """Whether the value itself is packed."""
        return self.pack("v") == "v"


def _ways(kind: Any) -> tuple[Any, tuple[Any, ...]]:
    """Return a type without the notes on it, and the notes."""
    kind, *ways = get_args(kind) if get_origin(kind) is Annotated else (kind,)
    return getattr(kind, "__supertype__", kind), tuple(ways)


class _Item(NamedTuple):
    """An item of a dataclass or a tuple: how a value gives it, its type, what it is at first."""

    part: str
    kind: Any
    default: Any = None


def _items(kind: Any) -> list[_Item]:
    if not dataclasses.is_dataclass(kind):
        return [_Item(f"[{at}]", one) for at, one in enumerate(get_args(kind))]
    hints = get_type_hints(kind, include_extras=True)
    return [
        _Item(
            f".{field.name}",
            hints[field.name],
            field.default
            if field.default_factory is dataclasses.MISSING
            else field.default_factory(),
        )
        for field in dataclasses.fields(kind)
        if field.init
    ]


class _Leaf(NamedTuple):
    """An item of a list: how a value gives it, and the name of the list that it shares."""

    path: str
    form: _Form
    joined: str


def _listed(items: Sequence[str]) -> str:
    return f"[{', '.join(items)}]" if len(items) > 1 else items[0]


def _raw(pack: _Function) -> _Function:
    return lambda value: msgspec.Raw(msgspec.msgpack.encode(pack(value)))


class _Compiler:
    """Writes expressions, and keeps what they name."""

    def __init__(self) -> None:
        self._named: dict[str, Any] = {}

    def functions(self, kind: Any) -> tuple[_Function, _Function, Any]:
        """Return how a value is packed and read, and the type of what msgpack holds."""
        form = self._form(kind)
        return self._function(form.pack("v")), self._function(form.read("v")), form.shape

    def _function(self, expression: str) -> _Function:
        made: _Function = eval(f"lambda v: {expression}", self._named)  # noqa: S307 - see above
        return made

    def _name(self, value: Any = None) -> str:
        name = f"n{len(self._named)}"
        self._named[name] = value
        return name

    def _form(self, kind: Any) -> _Form:
        kind, ways = _ways(kind)
        if _Way.KEPT in ways:
            form = self._form(kind)
            # the parent's, this view's, and those of rivals
            name = self._name(once(_raw(self._function(form.pack("v"))), most=4))
            return form._replace(pack=(name + "({})").format)
        if _Way.TEXT in ways:
            return _Form(str, "str({})".format, "int({})".format)
        if _Way.WORD in ways:
            return _Form(bytes, "{}.to_bytes(32, 'big')".format, "int.from_bytes({}, 'big')".format)
        origin, inner = get_origin(kind), get_args(kind)
        if origin is tuple and inner[-1] is Ellipsis:
            return self._many(self._form(inner[0]))
        if origin is Mapping:
            return self._mapping(*inner)
        if origin in (Union, UnionType):
            return self._perhaps(inner[0]) if inner[1:] == (NoneType,) else self._either(inner)
        if origin is tuple or dataclasses.is_dataclass(kind):
            return self._row(kind)
        return _Form(kind)

    def _many(self, item: _Form) -> _Form:
        shape, one = GenericAlias(tuple, (item.shape, ...)), self._name()
        if item.is_plain:
            return _Form(shape)
        return _Form(
            shape,
            lambda v: f"[{item.pack(one)} for {one} in {v}]",
            lambda v: f"tuple([{item.read(one)} for {one} in {v}])",
        )

    def _mapping(self, key: Any, value: Any) -> _Form:
        one = self._name()
        if _Way.NAMED in _ways(value)[1]:
            item = self._form(value)
            packed, read = item.pack(f"{one}[1]"), f"({one}[0], {item.read(one)})"
        else:
            item = self._form(GenericAlias(tuple, (key, value)))
            packed, read = item.pack(one), item.read(one)
        return _Form(
            GenericAlias(tuple, (item.shape, ...)),
            lambda v: f"[{packed} for {one} in sorted({v}.items())]",
            lambda v: f"dict([{read} for {one} in {v}])",
        )

    def _perhaps(self, kind: Any) -> _Form:
        """Return the form of a list that is empty for None."""
        form = self._form(kind)
        whole = self._function(form.read("v"))

        def read(held: Any) -> Any:
            return None if held == [] else whole(msgspec.convert(held, form.shape))

        name = self._name(read)
        return _Form(
            Any, lambda v: f"([] if {v} is None else {form.pack(v)})", (name + "({})").format
        )

    def _either(self, kinds: Sequence[Any]) -> _Form:
        """Return the form of a value of one of several types, which also differ packed."""
        ways = [
            (get_origin(_ways(kind)[0]) or _ways(kind)[0], *self.functions(kind)) for kind in kinds
        ]

        def pack(value: Any) -> Any:
            return next(pack(value) for kind, pack, _, _ in ways if isinstance(value, kind))

        def read(held: Any) -> Any:
            for _, _, read, shape in ways:
                with suppress(msgspec.ValidationError):
                    return read(msgspec.convert(held, shape))
            raise ValueError(f"{type(held).__name__} not expected")

        return _Form(Any, (self._name(pack) + "({})").format, (self._name(read) + "({})").format)

    def _row(self, kind: Any) -> _Form:
        """Return the form of a dataclass or a tuple."""
        leaves = self._leaves(kind)
        cells = [list(cell) for _, cell in groupby(leaves, lambda leaf: leaf.joined)]
        plain = all(leaf.form.is_plain for leaf in leaves) and len(cells) == len(get_args(kind))

        def pack(v: str) -> str:
            rows = [_listed([leaf.form.pack(v + leaf.path) for leaf in cell]) for cell in cells]
            return v if plain else f"[{', '.join(rows)}]"

        def read(v: str) -> str:
            places = [
                f"{v}[{at}][{place}]" if len(cell) > 1 else f"{v}[{at}]"
                for at, cell in enumerate(cells)
                for place, _ in enumerate(cell)
            ]
            read = [leaf.form.read(place) for leaf, place in zip(leaves, places, strict=True)]
            return self._made(kind, iter(read))

        shapes = [[leaf.form.shape for leaf in cell] for cell in cells]
        joined = [
            GenericAlias(tuple, tuple(shape)) if len(shape) > 1 else shape[0] for shape in shapes
        ]
        form = _Form(GenericAlias(tuple, tuple(joined)), pack, read)
        later = [item for item in _items(kind) if _Way.LATER in _ways(item.kind)[1]]
        return self._short(form, later, len(cells) - len(later)) if later else form

    def _leaves(self, kind: Any, path: str = "") -> list[_Leaf]:
        """Return the items of a list, with those of spread ones in their place."""
        found: list[_Leaf] = []
        for part, one, _ in _items(kind):
            inner, ways = _ways(one)
            if _Way.SPREAD in ways:
                found += self._leaves(inner, path + part)
            else:
                joined = (way.name for way in ways if isinstance(way, Together))
                found.append(_Leaf(path + part, self._form(one), next(joined, path + part)))
        return found

    def _made(self, kind: Any, read: Iterator[str]) -> str:
        """Return the expression of a dataclass or a tuple from those of its leaves."""
        made = [
            self._made(inner, read) if _Way.SPREAD in ways else next(read)
            for inner, ways in (_ways(item.kind) for item in _items(kind))
        ]
        name = self._name(kind) if dataclasses.is_dataclass(kind) else ""
        return f"{name}({', '.join(made)}{'' if name else ','})"

    def _short(self, form: _Form, later: Sequence[_Item], least: int) -> _Form:
        """Return the form of a list whose last items may be left out."""
        first = [self.functions(item.kind)[0](item.default) for item in later]
        whole = self._function(form.read("v"))

        def pack(row: list[Any]) -> list[Any]:
            while len(row) > least and row[-1] == first[len(row) - least - 1]:
                row.pop()
            return row

        def read(row: list[Any]) -> Any:
            return whole(msgspec.convert([*row, *first[len(row) - least :]], form.shape))

        name = self._name(pack)
        return _Form(
            list[Any], lambda v: f"{name}({form.pack(v)})", (self._name(read) + "({})").format
        )
