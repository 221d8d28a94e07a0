"""Read and write libp2p's encrypted Noise packets with few system calls and task switches.

    muxer ─► SecureSession ─► Packets: length ‖ ciphertext ─► Socket ─► kernel

Upstream py-libp2p makes two reads per packet through six layers, and yields to the scheduler after
every read and write even if it did not block. That is half the cost of a message. It also retries a
closed socket 100 times, which costs 5 ms for each connection that a peer opens and drops.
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


class _SocketErrors:
    """Converts the errors of a socket that either side closed to `ConnectionClosedError`."""

    def __enter__(self) -> None:
        return

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if isinstance(error, OSError | trio.ClosedResourceError):
            raise ConnectionClosedError(repr(error)) from error


class Socket(ReadWriteCloser):
    """A socket that raises as soon as it is closed. Allows one reader and one writer at a time."""

    def __init__(self, inner: TrioTCPStream) -> None:
        self._inner, self._socket, self._buffer = inner, inner.stream.socket, bytearray()

    async def read(self, n: int | None = None) -> bytes:
        """Return data.

        Raises:
            ConnectionClosedError: the connection is closed.
        """
        if not self._buffer and n != 0:
            await self._receive()
        return self._consume(len(self._buffer) if n is None else n)

    async def packet(self) -> bytes:
        """Return the next packet, which is prefixed with a two-byte length.

        Raises:
            ConnectionClosedError: the connection closed first.
        """
        buffer, size = self._buffer, LENGTH_BYTES
        while len(buffer) < size:
            await self._receive()
        size += int.from_bytes(buffer[:LENGTH_BYTES], "big")
        while len(buffer) < size:
            await self._receive()
        return self._consume(size)[LENGTH_BYTES:]

    def _consume(self, size: int) -> bytes:
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data

    async def _receive(self) -> None:
        chunk = b""
        with _SocketErrors():
            while True:
                try:
                    chunk = os.read(self._socket.fileno(), READ_BYTES)
                    break
                except BlockingIOError:
                    await trio.lowlevel.wait_readable(self._socket.fileno())
        if not chunk:
            raise ConnectionClosedError("the connection ended")
        self._buffer += chunk
        if len(chunk) == READ_BYTES:  # more data is waiting, so yield to other tasks
            await trio.lowlevel.checkpoint()

    async def write(self, data: bytes) -> None:
        """Send data.

        Raises:
            ConnectionClosedError: the connection is closed.
        """
        rest = memoryview(data)
        with _SocketErrors():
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
        del prefix_encoded  # only used in handshakes
        return self.decrypt(await self._socket.packet())

    async def write_msg(self, msg: bytes, prefix_encoded: bool = False) -> None:
        """Send a message, in as many packets as it takes."""
        del prefix_encoded
        out = bytearray()
        for at in range(0, len(msg), MAX_PLAINTEXT_LENGTH):
            encrypted = self.encrypt(msg[at : at + MAX_PLAINTEXT_LENGTH])
            out += len(encrypted).to_bytes(LENGTH_BYTES, "big") + encrypted
        await self._socket.write(bytes(out))
