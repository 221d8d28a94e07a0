"""Guard 3: a socket and its Noise packets, read and written without waiting for nothing.

    muxer ─► SecureSession ─► Packets: length ‖ ciphertext ─► Socket ─► kernel

Stock asks the kernel twice for every packet, through six layers, and lets every other task run
after each read and write, whether it had to wait or not: half of what a message costs. It reads
an ended socket a hundred times more before it believes it: 5 ms of our time for each connection
that a stranger opens and drops.
"""

import os

import trio
from libp2p.abc import IRawConnection
from libp2p.io.abc import ReadWriteCloser
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.io.trio import TrioTCPStream
from libp2p.security.noise.io import MAX_PLAINTEXT_LENGTH, NoiseTransportReadWriter
from noise.connection import NoiseConnection

READ_BYTES = 65536
LENGTH_BYTES = 2


class _ending:  # noqa: N801  # read as a word
    """What a socket says that ended, here or there, is one error."""

    def __enter__(self) -> None:
        return

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if isinstance(error, OSError | trio.ClosedResourceError):
            raise ConnectionClosedError(repr(error)) from error


class Socket(ReadWriteCloser):
    """A socket whose end is an error, at once; it has one reader, and one writer at a time."""

    def __init__(self, inner: TrioTCPStream) -> None:
        self._inner, self._socket, self._held = inner, inner.stream.socket, bytearray()

    async def read(self, n: int | None = None) -> bytes:
        """Return data.

        Raises:
            ConnectionClosedError: there will be none.
        """
        if not self._held and n != 0:
            await self._receive()
        return self._taken(len(self._held) if n is None else n)

    async def packet(self) -> bytes:
        """Return what follows two bytes of length.

        Raises:
            ConnectionClosedError: it never came.
        """
        held, size = self._held, LENGTH_BYTES
        while len(held) < size:
            await self._receive()
        size += int.from_bytes(held[:LENGTH_BYTES], "big")
        while len(held) < size:
            await self._receive()
        return self._taken(size)[LENGTH_BYTES:]

    def _taken(self, size: int) -> bytes:
        taken = bytes(self._held[:size])
        del self._held[:size]
        return taken

    async def _receive(self) -> None:
        got = b""
        with _ending():
            while True:
                try:
                    got = os.read(self._socket.fileno(), READ_BYTES)
                    break
                except BlockingIOError:
                    await trio.lowlevel.wait_readable(self._socket.fileno())
        if not got:
            raise ConnectionClosedError("the connection ended")
        self._held += got
        if len(got) == READ_BYTES:  # there is more: others get their turn
            await trio.lowlevel.checkpoint()

    async def write(self, data: bytes) -> None:
        """Send data.

        Raises:
            ConnectionClosedError: it cannot be sent any more.
        """
        rest = memoryview(data)
        with _ending():
            while rest:
                try:
                    rest = rest[os.write(self._socket.fileno(), rest) :]
                except BlockingIOError:
                    await trio.lowlevel.wait_writable(self._socket.fileno())

    async def close(self) -> None:
        """Close the socket."""
        await self._inner.close()

    def get_remote_address(self) -> tuple[str, int] | None:
        """Return the other end's address."""
        return self._inner.get_remote_address()


class Packets(NoiseTransportReadWriter):
    """The packets of a connection whose handshake is done."""

    def __init__(self, conn: IRawConnection, socket: Socket, keys: NoiseConnection) -> None:
        super().__init__(conn, keys)
        self._socket = socket

    async def read_msg(self, prefix_encoded: bool = False) -> bytes:
        """Return the next message."""
        del prefix_encoded  # of handshakes only
        return self.decrypt(await self._socket.packet())

    async def write_msg(self, msg: bytes, prefix_encoded: bool = False) -> None:
        """Send a message, in as many packets as it takes."""
        del prefix_encoded
        out = bytearray()
        for at in range(0, len(msg), MAX_PLAINTEXT_LENGTH):
            sealed = self.encrypt(msg[at : at + MAX_PLAINTEXT_LENGTH])
            out += len(sealed).to_bytes(LENGTH_BYTES, "big") + sealed
        await self._socket.write(bytes(out))
