"""Encrypt a stream of any length to a public key.

    sealed box with a random key │ header │ chunk │ … │ final chunk

The chunks are those of libsodium's secretstream, so a changed, reordered or missing one is noticed.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from io import BufferedReader, RawIOBase
from typing import IO, Any, Final

import nacl.bindings as sodium
from nacl.exceptions import CryptoError
from nacl.public import PrivateKey, PublicKey, SealedBox

_CHUNK_BYTES: Final = 64 << 10
_KEY_BOX_BYTES: Final = (
    sodium.crypto_secretstream_xchacha20poly1305_KEYBYTES + sodium.crypto_box_SEALBYTES
)
_FINAL: Final = sodium.crypto_secretstream_xchacha20poly1305_TAG_FINAL


class _Encryptor(RawIOBase):
    def __init__(self, file: IO[bytes], receiver: PublicKey) -> None:
        self._file, self._pending = file, bytearray()
        self._state = sodium.crypto_secretstream_xchacha20poly1305_state()
        key = sodium.crypto_secretstream_xchacha20poly1305_keygen()
        file.write(SealedBox(receiver).encrypt(key))
        file.write(sodium.crypto_secretstream_xchacha20poly1305_init_push(self._state, key))

    def write(self, data: Any) -> int:
        self._pending += data
        while len(self._pending) >= _CHUNK_BYTES:
            self.write_chunk()
        return len(data)

    def write_chunk(self, tag: int = 0) -> None:
        chunk = bytes(self._pending[:_CHUNK_BYTES])
        del self._pending[:_CHUNK_BYTES]
        box = sodium.crypto_secretstream_xchacha20poly1305_push(self._state, chunk, tag=tag)
        self._file.write(box)


class _Decryptor(RawIOBase):
    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks, self._pending = chunks, memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._pending = self._pending or memoryview(next(self._chunks, b""))
        size = min(len(buffer), len(self._pending))
        buffer[:size], self._pending = self._pending[:size], self._pending[size:]
        return size


@contextmanager
def encrypting(file: IO[bytes], receiver: PublicKey) -> Iterator[RawIOBase]:
    """Yield a stream that encrypts into a file. After an error, the file cannot be decrypted."""
    stream = _Encryptor(file, receiver)
    yield stream
    stream.write_chunk(_FINAL)


def decrypting(file: IO[bytes], key: PrivateKey) -> IO[bytes]:
    """Return the plain stream. Reading it raises ValueError where the file is damaged."""
    return BufferedReader(_Decryptor(_chunks(file, key)))


def _chunks(file: IO[bytes], key: PrivateKey) -> Iterator[bytes]:
    state = sodium.crypto_secretstream_xchacha20poly1305_state()
    try:
        stream_key = SealedBox(key).decrypt(file.read(_KEY_BOX_BYTES))
        header = file.read(sodium.crypto_secretstream_xchacha20poly1305_HEADERBYTES)
        sodium.crypto_secretstream_xchacha20poly1305_init_pull(state, header, stream_key)
        tag = 0
        while tag != _FINAL:
            box = file.read(_CHUNK_BYTES + sodium.crypto_secretstream_xchacha20poly1305_ABYTES)
            chunk, tag = sodium.crypto_secretstream_xchacha20poly1305_pull(state, box)
            yield chunk
    except CryptoError as error:
        raise ValueError("it is damaged or incomplete") from error
