"""Store validated Bitcoin headers ahead of the block scan, so a catch-up survives a restart."""

from collections.abc import Sequence

from keeper.chain.bitcoin.headers import BitcoinHeader
from keeper.common.storage.store import Store


class HeaderStore:
    """The validated headers of one chain whose blocks are not scanned yet."""

    def __init__(self, store: Store, chain: int) -> None:
        self._store, self._chain = store, chain
        store.table(
            "bitcoin_headers",
            1,
            "CREATE TABLE bitcoin_headers (chain INTEGER NOT NULL, height INTEGER NOT NULL,"
            " header BLOB NOT NULL, PRIMARY KEY (chain, height)) WITHOUT ROWID",
        )

    def replace_from(self, first: int, headers: Sequence[BitcoinHeader]) -> None:
        """Replace all headers from a height on. After a power loss, they are fetched again."""
        with self._store.cached() as rows:
            rows.execute(
                "DELETE FROM bitcoin_headers WHERE chain = ? AND height >= ?", (self._chain, first)
            )
            rows.executemany(
                "INSERT INTO bitcoin_headers VALUES (?, ?, ?)",
                [(self._chain, height, header.raw) for height, header in enumerate(headers, first)],
            )

    def prune(self, scanned: int) -> None:
        """Delete the headers up to a height whose block the scan has stored."""
        with self._store.cached() as rows:
            rows.execute(
                "DELETE FROM bitcoin_headers WHERE chain = ? AND height <= ?",
                (self._chain, scanned),
            )

    def after(self, height: int, tip: BitcoinHeader) -> list[BitcoinHeader]:
        """Return the stored headers that extend `tip`, which is at `height`."""
        rows = self._store.read(
            "SELECT header FROM bitcoin_headers WHERE chain = ? AND height > ? ORDER BY height",
            (self._chain, height),
        )
        headers = [tip]
        for (raw,) in rows:
            header = BitcoinHeader.of(raw)
            if header.parent != headers[-1].id:
                break
            headers.append(header)
        return headers[1:]
