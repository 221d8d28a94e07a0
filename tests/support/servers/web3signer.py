"""A signing service on loopback that follows the OpenAPI of web3signer's eth1 mode."""

import json
import time

from coincurve import PrivateKey

from keeper.common.crypto import ecdsa
from keeper.common.hashing import keccak
from keeper.transactions.signing.web3signer import KEYS, SIGN
from tests.support.servers.loopback_server import LoopbackServer, QuietHandler


class Web3Signer(LoopbackServer):
    """Holds some keys; `status`, `token` and `slow_s` make it refuse, authenticate or delay."""

    def __init__(self, *secrets: bytes) -> None:
        super().__init__(_Answer)
        self.status, self.token, self.slow_s = 200, "", 0.0
        self.hosts = {"localhost", "127.0.0.1"}
        self.asked: list[bytes] = []
        self.load(*secrets)

    def load(self, *secrets: bytes) -> None:
        publics = [PrivateKey(secret).public_key.format(compressed=False)[1:] for secret in secrets]
        self.keys = {"0x" + raw.hex(): secret for raw, secret in zip(publics, secrets, strict=True)}

    @property
    def url(self) -> str:
        return self.origin


class _Answer(QuietHandler):
    server: Web3Signer

    def do_GET(self) -> None:
        if self._known() and self.path == KEYS:
            self._say(200, json.dumps(list(self.server.keys)), "application/json")
        else:
            self._say(404, "Resource not found")

    def do_POST(self) -> None:
        body = self.read_body()
        secret = self.server.keys.get(self.path.removeprefix(SIGN))
        time.sleep(self.server.slow_s)
        if not self._known():
            return
        if self.server.status != 200:
            self._say(self.server.status, "Internal Web3Signer server error")
        elif secret is None:
            self._say(404, "Public Key not found")
        else:
            data = bytes.fromhex(json.loads(body)["data"].removeprefix("0x"))
            self.server.asked.append(data)
            self._say(200, "0x" + ecdsa.sign(secret, keccak(data)).hex())

    def _known(self) -> bool:
        if self.headers.get("host", "localhost:").rpartition(":")[0] not in self.server.hosts:
            self._say(403, '{"message":"Host not authorized."}')
            return False
        if self.server.token in self.headers.get("authorization", ""):
            return True
        self._say(401, "who are you?")
        return False

    def _say(self, status: int, text: str, kind: str = "text/plain; charset=utf-8") -> None:
        self.reply(status, text.encode(), content_type=kind)
