"""A blocking connection to anvil, in whose requests no virtual time passes."""

import socket
from collections.abc import Sequence
from typing import Any

from msgspec import json

from tests.support.reach import recorder


class NodeError(Exception):
    """A JSON-RPC error, as a node returns it."""

    def __init__(self, message: str, code: int = -32000, data: Any = None) -> None:
        self.error = {"code": code, "message": message} | ({"data": data} if data else {})
        super().__init__(message)


def encode_call(method: str, params: Sequence[Any]) -> bytes:
    return json.encode({"jsonrpc": "2.0", "id": 1, "method": method, "params": params})


def result_of(body: bytes) -> Any:
    """Return the result in the body of a response, or raise its `NodeError`."""
    answer = json.decode(body)
    if error := answer.get("error"):
        raise NodeError(error["message"], error["code"], error.get("data"))
    return answer["result"]


class AnvilClient:
    """One connection to a loopback port."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._blocks = recorder.AnvilBlocks(self.call)

    def call(self, method: str, *params: Any) -> Any:
        """Return a call's result, or raise `NodeError`."""
        return result_of(self.post(encode_call(method, params)))

    def post(self, body: bytes) -> bytes:
        is_recorded = recorder.RECORD and b'_mine"' in body
        head = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n"
        self._socket.sendall(b"%sContent-Length: %d\r\n\r\n%s" % (head, len(body), body))
        head, _, body = self._socket.recv(1 << 16).partition(b"\r\n\r\n")
        length = int(head.partition(b"content-length: ")[2].partition(b"\r")[0])
        while len(body) < length:
            body += self._socket.recv(length - len(body), socket.MSG_WAITALL)
        if is_recorded:
            self._blocks.note_new()
        return body
