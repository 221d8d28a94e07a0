"""Agreement among keepers: it agrees on bytes that an application proposed and checked."""

from p2p.import_stubs import spare

spare()
