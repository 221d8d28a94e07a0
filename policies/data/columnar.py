"""Read Parquet and Feather tables with pyarrow, which the extra `data` installs.

Both formats compress so well that a small file can describe a huge table. The size of the table is
therefore checked before any row is converted.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from keeper.common.errors import install_extra
from policies.data.table import TextTable, cell_text, cells_of, check_size

PARQUET, FEATHER, FEATHER_V1 = b"PAR1", b"ARROW1", b"FEA1"
MAX_DECODED = 1 << 30
"""Bytes of a decompressed table: the largest number of rows, with twenty numbers each."""
MAX_CELLS = MAX_DECODED // 8
BATCH_CELLS = 1 << 17
"""Cells converted to text at once, which bounds the memory."""


def read(raw: bytes) -> TextTable:
    """Return the table of a Parquet or Feather file.

    Raises:
        ValueError: pyarrow is missing, or the file is damaged or exceeds a limit.
    """
    if raw.startswith(FEATHER_V1):
        raise ValueError("Feather version 1 is not supported; save it as version 2 or as CSV")
    kind = "Parquet" if raw.startswith(PARQUET) else "Feather"
    with _arrow_errors(kind):
        names, batches = (_parquet if kind == "Parquet" else _feather)(raw)

    def rows() -> Iterator[tuple[int, Sequence[str]]]:
        number = 1
        with _arrow_errors(kind):
            for batch in batches():
                yield from enumerate(zip(*map(_texts, batch.columns), strict=True), number)
                number += batch.num_rows

    return TextTable(tuple(cells_of(names)), rows)


@contextmanager
def _arrow_errors(kind: str) -> Iterator[None]:
    try:
        import pyarrow
    except ImportError:
        raise ValueError(f"{kind} needs pyarrow; {install_extra('data')}") from None
    try:
        yield
    except MemoryError:
        raise ValueError(f"the {kind} table does not fit into memory; split the file") from None
    except (pyarrow.ArrowException, OSError, OverflowError, LookupError) as error:
        raise ValueError(f"the {kind} file cannot be read: {cell_text(error)}") from None


def _check(rows: int, columns: int, size: int) -> None:
    check_size(rows, columns)
    if size > MAX_DECODED or rows * columns > MAX_CELLS:
        raise ValueError(f"the table decodes to more than {MAX_DECODED >> 20} MiB; split the file")


def _parquet(raw: bytes) -> tuple[list[str], Callable[[], Iterator[Any]]]:
    import pyarrow.parquet

    meta = pyarrow.parquet.ParquetFile(pyarrow.BufferReader(raw)).metadata
    groups = [meta.row_group(at) for at in range(meta.num_row_groups)]
    rows = sum(group.num_rows for group in groups)
    _check(rows, meta.num_columns, sum(group.total_byte_size for group in groups))
    # A long text that repeats is stored once. Reading it as a dictionary keeps it that way.
    repeated = {
        chunk.path_in_schema
        for group in groups
        for chunk in map(group.column, range(group.num_columns))
        if chunk.has_dictionary_page
    }
    file = pyarrow.parquet.ParquetFile(
        pyarrow.BufferReader(raw), read_dictionary=sorted(repeated), pre_buffer=False
    )
    names = [field.name for field in file.schema_arrow if not pyarrow.types.is_nested(field.type)]
    size = BATCH_CELLS // max(1, len(names))
    return names, lambda: file.iter_batches(size, columns=names, use_threads=False)


def _feather(raw: bytes) -> tuple[list[str], Callable[[], Iterator[Any]]]:
    import pyarrow.ipc

    options = pyarrow.ipc.IpcReadOptions(use_threads=False)
    file = pyarrow.ipc.open_file(pyarrow.BufferReader(raw), options=options)
    names, rows, size = file.schema.names, 0, 0
    for at in range(file.num_record_batches):  # only the batches themselves state their size
        batch = file.get_batch(at)
        rows, size = rows + batch.num_rows, size + batch.get_total_buffer_size()
        _check(rows, len(names), size)
        batch.validate(full=True)
    step = BATCH_CELLS // max(1, len(names))

    def batches() -> Iterator[Any]:
        for batch in map(file.get_batch, range(file.num_record_batches)):
            yield from (batch.slice(at, step) for at in range(0, batch.num_rows, step))

    return names, batches


def _texts(column: Any) -> list[str]:
    """Return the cells of a column. Nested values are empty, and times are Unix times."""
    import pyarrow

    if pyarrow.types.is_nested(column.type):
        return [""] * len(column)
    if pyarrow.types.is_dictionary(column.type):
        column.validate(full=True)
        indices = column.indices.to_pylist()
        if pyarrow.types.is_nested(column.dictionary.type):
            return [""] * len(column)
        texts = {at: cell_text(column.dictionary[at].as_py()) for at in set(indices) - {None}}
        return [texts.get(at, "") for at in indices]
    if pyarrow.types.is_timestamp(column.type):
        column = column.view(pyarrow.int64())
    return cells_of(column.to_pylist())
