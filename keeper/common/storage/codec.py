"""Serialize consensus state to canonical msgpack, driven by its type annotations.

    a type ──▶ Codec ─┬▶ encode: msgpack, identical on every keeper
                      └▶ decode: the value, or ValueError if the bytes are not canonical

    int, bytes, str, bool, enum  unchanged          BigInt        an int of any size, as text
    dataclass, tuple[A, B]       a list             Word          an int, as 32 bytes
    tuple[T, ...]                a list             Inline[T]     inlined in the enclosing list
    Mapping[K, V]                rows [K, V] by K   SelfKeyed[V]  V contains its key: a row is V
    dataclass | None             a list, which is empty for None

A decoded value is no larger than its encoding. Mark a field that is added to an existing format as
`OmitDefault`: it is omitted while it has its default, so older data still decodes and encodes to
the same bytes. Adjacent fields marked `Grouped` with the same name share a nested list. Mark a
long tuple whose items are mostly the same objects from view to view as `CacheItems`. A field of the
type `msgspec.Raw` holds a value that its owner has encoded.

Every view encodes the whole state. For speed, a codec is therefore compiled to a Python expression,
as `dataclasses` does for its methods. The expression contains only names of types and fields, so
`eval` never sees decoded data. In it, `v` is the value that is converted.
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
    NamedTuple,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
)

import msgspec

T = TypeVar("T")


_Function = Callable[[Any], Any]


class _Marker(Enum):
    TEXT, WORD, INLINE, SELF_KEYED, OMIT_DEFAULT, CACHE_ITEMS = range(6)


class Grouped(NamedTuple):
    """Joins fields of a dataclass into one list: `Annotated[int, Grouped("window")]`."""

    name: str


BigInt = Annotated[int, _Marker.TEXT]
Word = Annotated[int, _Marker.WORD]
Inline = Annotated[T, _Marker.INLINE]
SelfKeyed = Annotated[T, _Marker.SELF_KEYED]
OmitDefault = Annotated[T, _Marker.OMIT_DEFAULT]
CacheItems = Annotated[T, _Marker.CACHE_ITEMS]
_MIN_CACHED_ITEMS = 32
"""A shorter tuple is encoded afresh, and leaves the cache of the long ones as it is."""


def list_header(length: int) -> bytes:
    """Return the bytes that precede the items of a msgpack list."""
    if length < 16:
        return bytes([0x90 + length])
    if length < 2**16:
        return b"\xdc" + length.to_bytes(2, "big")
    return b"\xdd" + length.to_bytes(4, "big")


class Codec[T]:
    """Encodes and decodes the canonical bytes of one type."""

    def __init__(self, kind: Any, *, blank: T | None = None) -> None:
        """Compile the codec of a type.

        Args:
            kind: the type.
            blank: the value that is encoded as an empty byte string.
        """
        self._name, self._blank = getattr(kind, "__name__", str(kind)), blank
        self._pack, self._read, shape = _Compiler().functions(kind)
        self._decoder = msgspec.msgpack.Decoder(shape)
        self._encoded = b""
        """The latest result of `encode`, which is canonical without a check. Each view decodes the
        states that its parent has just encoded.
        """

    def encode(self, value: T) -> bytes:
        """Return the canonical bytes."""
        raw = b"" if value == self._blank else msgspec.msgpack.encode(self._pack(value))
        self._encoded = raw
        return raw

    def decode(self, raw: bytes) -> T:
        """Decode canonical bytes.

        Raises:
            ValueError: `encode` cannot have produced these bytes.
        """
        if not raw and self._blank is not None:
            return self._blank
        try:
            value: T = self._read(self._decoder.decode(raw))
            exact = raw is self._encoded or self.encode(value) == raw
        except (ValueError, OverflowError, RecursionError) as error:
            raise ValueError(f"malformed {self._name}: {error}") from error
        if not exact:
            raise ValueError(f"malformed {self._name}: the bytes are not canonical")
        return value


class _WireForm(NamedTuple):
    """The wire representation of a type.

    Args:
        shape: the type of the msgpack value.
        pack: maps the expression of a value to the expression of its msgpack value.
        read: the inverse of `pack`.
    """

    shape: Any
    pack: Callable[[str], str] = str
    read: Callable[[str], str] = str

    @property
    def is_plain(self) -> bool:
        """Whether the value is packed without conversion."""
        return self.pack("v") == "v"


def _split_markers(kind: Any) -> tuple[Any, tuple[Any, ...]]:
    """Split a type into its base type and its `Annotated` markers."""
    kind, *markers = get_args(kind) if get_origin(kind) is Annotated else (kind,)
    return getattr(kind, "__supertype__", kind), tuple(markers)


class _FieldSpec(NamedTuple):
    """A field of a dataclass or tuple: its accessor expression, type and default."""

    accessor: str
    kind: Any
    default: Any = None


def _field_specs(kind: Any) -> list[_FieldSpec]:
    if not dataclasses.is_dataclass(kind):
        return [_FieldSpec(f"[{at}]", item_type) for at, item_type in enumerate(get_args(kind))]
    hints = get_type_hints(kind, include_extras=True)
    return [
        _FieldSpec(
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
    """An item of an encoded list: its accessor path, wire form, and `Grouped` name."""

    path: str
    form: _WireForm
    group: str


def _list_expression(items: Sequence[str]) -> str:
    return f"[{', '.join(items)}]" if len(items) > 1 else items[0]


def _raw(pack: _Function) -> _Function:
    return lambda value: msgspec.Raw(msgspec.msgpack.encode(pack(value)))


def _item_cache(pack: _Function) -> _Function:
    """Return a function that packs a tuple, and encodes only the items that it has not seen."""
    encode = _raw(pack)
    known: dict[int, tuple[Any, Any]] = {}  # an entry holds its item, whose id thus stays unique

    def pack_items(items: tuple[Any, ...]) -> list[Any]:
        nonlocal known
        if len(items) < _MIN_CACHED_ITEMS:
            return list(map(pack, items))
        get, add = known.get, known.setdefault
        entries = [get(id(item)) or add(id(item), (item, encode(item))) for item in items]
        if len(known) > 2 * len(items):
            known = dict(zip(map(id, items), entries, strict=True))
        return [raw for _, raw in entries]

    return pack_items


def _converter(shape: Any) -> _Function:
    """Return `msgspec.convert` for one type. Only for a struct does msgspec cache its analysis."""
    holder = msgspec.defstruct("Holder", [("value", shape)], array_like=True)
    return lambda packed: msgspec.convert([packed], holder).value  # type: ignore[attr-defined]


class _Compiler:
    """Generates expressions and holds the objects that they refer to."""

    def __init__(self) -> None:
        self._namespace: dict[str, Any] = {}

    def functions(self, kind: Any) -> tuple[_Function, _Function, Any]:
        """Return the pack function, the read function and the type of the msgpack value."""
        form = self._form(kind)
        return self._function(form.pack("v")), self._function(form.read("v")), form.shape

    def _function(self, expression: str) -> _Function:
        function: _Function = eval(f"lambda v: {expression}", self._namespace)  # noqa: S307 - see above
        return function

    def _name(self, value: Any = None) -> str:
        name = f"n{len(self._namespace)}"
        self._namespace[name] = value
        return name

    def _form(self, kind: Any) -> _WireForm:
        kind, markers = _split_markers(kind)
        if _Marker.CACHE_ITEMS in markers:
            item = self._form(get_args(kind)[0])
            name = self._name(_item_cache(self._function(item.pack("v"))))
            return self._sequence(item)._replace(pack=(name + "({})").format)
        if _Marker.TEXT in markers:
            return _WireForm(str, "str({})".format, "int({})".format)
        if _Marker.WORD in markers:
            return _WireForm(
                bytes, "{}.to_bytes(32, 'big')".format, "int.from_bytes({}, 'big')".format
            )
        origin, inner = get_origin(kind), get_args(kind)
        if origin is tuple and inner[-1] is Ellipsis:
            return self._sequence(self._form(inner[0]))
        if origin is Mapping:
            return self._mapping(*inner)
        if origin in (Union, UnionType):
            return self._optional(inner[0]) if inner[1:] == (NoneType,) else self._union(inner)
        if origin is tuple or dataclasses.is_dataclass(kind):
            return self._row(kind)
        return _WireForm(kind)

    def _sequence(self, item: _WireForm) -> _WireForm:
        shape, variable = GenericAlias(tuple, (item.shape, ...)), self._name()
        if item.is_plain:
            return _WireForm(shape)
        return _WireForm(
            shape,
            lambda v: f"[{item.pack(variable)} for {variable} in {v}]",
            lambda v: f"tuple([{item.read(variable)} for {variable} in {v}])",
        )

    def _mapping(self, key: Any, value: Any) -> _WireForm:
        variable = self._name()
        if _Marker.SELF_KEYED in _split_markers(value)[1]:
            item = self._form(value)
            packed, read = item.pack(f"{variable}[1]"), f"({variable}[0], {item.read(variable)})"
        else:
            item = self._form(GenericAlias(tuple, (key, value)))
            packed, read = item.pack(variable), item.read(variable)
        return _WireForm(
            GenericAlias(tuple, (item.shape, ...)),
            lambda v: f"[{packed} for {variable} in sorted({v}.items())]",
            lambda v: f"dict([{read} for {variable} in {v}])",
        )

    def _optional(self, kind: Any) -> _WireForm:
        """Return the form of an optional value, which is an empty list for None."""
        form = self._form(kind)
        read_value, convert = self._function(form.read("v")), _converter(form.shape)

        def read(packed_value: Any) -> Any:
            return None if packed_value == [] else read_value(convert(packed_value))

        name = self._name(read)
        return _WireForm(
            Any, lambda v: f"([] if {v} is None else {form.pack(v)})", (name + "({})").format
        )

    def _union(self, kinds: Sequence[Any]) -> _WireForm:
        """Return the form of a union whose members have distinguishable encodings."""
        members = [
            (get_origin(_split_markers(kind)[0]) or _split_markers(kind)[0], *self.functions(kind))
            for kind in kinds
        ]
        readers = [(read, _converter(shape)) for _, _, read, shape in members]
        packers = {kind: pack for kind, pack, _, _ in reversed(members)}
        scalars = {shape: read for _, _, read, shape in reversed(members) if shape in (bytes, str)}

        def pack(value: Any) -> Any:
            if exact := packers.get(type(value)):
                return exact(value)
            return next(pack(value) for kind, pack, _, _ in members if isinstance(value, kind))

        def read(packed_value: Any) -> Any:
            if exact := scalars.get(type(packed_value)):
                return exact(packed_value)
            for read, convert in readers:
                with suppress(msgspec.ValidationError):
                    return read(convert(packed_value))
            raise ValueError(f"{type(packed_value).__name__} not expected")

        return _WireForm(
            Any, (self._name(pack) + "({})").format, (self._name(read) + "({})").format
        )

    def _row(self, kind: Any) -> _WireForm:
        """Return the form of a dataclass or a tuple."""
        leaves = self._leaves(kind)
        cells = [list(cell) for _, cell in groupby(leaves, lambda leaf: leaf.group)]
        is_plain = all(leaf.form.is_plain for leaf in leaves) and len(cells) == len(get_args(kind))

        def pack(v: str) -> str:
            rows = [
                _list_expression([leaf.form.pack(v + leaf.path) for leaf in cell]) for cell in cells
            ]
            return v if is_plain else f"[{', '.join(rows)}]"

        def read(v: str) -> str:
            accessors = [
                f"{v}[{at}][{place}]" if len(cell) > 1 else f"{v}[{at}]"
                for at, cell in enumerate(cells)
                for place, _ in enumerate(cell)
            ]
            read = [leaf.form.read(place) for leaf, place in zip(leaves, accessors, strict=True)]
            return self._construct(kind, iter(read))

        shapes = [[leaf.form.shape for leaf in cell] for cell in cells]
        joined = [
            GenericAlias(tuple, tuple(shape)) if len(shape) > 1 else shape[0] for shape in shapes
        ]
        form = _WireForm(GenericAlias(tuple, tuple(joined)), pack, read)
        optional = [
            item
            for item in _field_specs(kind)
            if _Marker.OMIT_DEFAULT in _split_markers(item.kind)[1]
        ]
        return self._truncated(form, optional, len(cells) - len(optional)) if optional else form

    def _leaves(self, kind: Any, path: str = "") -> list[_Leaf]:
        """Return the items of an encoded list, with `Inline` fields inlined."""
        leaves: list[_Leaf] = []
        for part, field_type, _ in _field_specs(kind):
            inner, markers = _split_markers(field_type)
            if _Marker.INLINE in markers:
                leaves += self._leaves(inner, path + part)
            else:
                group_names = (marker.name for marker in markers if isinstance(marker, Grouped))
                leaves.append(
                    _Leaf(path + part, self._form(field_type), next(group_names, path + part))
                )
        return leaves

    def _construct(self, kind: Any, read: Iterator[str]) -> str:
        """Return the expression that constructs a dataclass or tuple from its leaves."""
        arguments = [
            self._construct(inner, read) if _Marker.INLINE in markers else next(read)
            for inner, markers in (_split_markers(item.kind) for item in _field_specs(kind))
        ]
        name = self._name(kind) if dataclasses.is_dataclass(kind) else ""
        return f"{name}({', '.join(arguments)}{'' if name else ','})"

    def _truncated(
        self, form: _WireForm, optional: Sequence[_FieldSpec], required: int
    ) -> _WireForm:
        """Return the form of a list whose last items may be left out."""
        defaults = [self.functions(item.kind)[0](item.default) for item in optional]
        read_full_row, convert = self._function(form.read("v")), _converter(form.shape)

        def pack(row: list[Any]) -> list[Any]:
            while len(row) > required and row[-1] == defaults[len(row) - required - 1]:
                row.pop()
            return row

        def read(row: list[Any]) -> Any:
            return read_full_row(convert([*row, *defaults[len(row) - required :]]))

        name = self._name(pack)
        return _WireForm(
            list[Any], lambda v: f"{name}({form.pack(v)})", (self._name(read) + "({})").format
        )
