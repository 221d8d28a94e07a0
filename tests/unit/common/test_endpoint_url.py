"""No message contains a secret part of an endpoint's URL, however malformed the URL is."""

import base64

import pytest

from keeper.chain import rpc
from keeper.chain.evm.client import connect
from keeper.common.endpoint_url import parse, redact_url
from keeper.common.errors import ConfigError


@pytest.mark.parametrize(
    "url",
    [
        "https://rpc.example/v2/SECRETKEY",
        "rpc.example/v2/SECRETKEY",
        "SECRETKEY",
        "https:/rpc.example/SECRETKEY",
        "//user:SECRETKEY@rpc.example",
        "user:SECRETKEY@rpc.example",
        "https://user:SECRETKEY/x@rpc.example",
        "https://SECRETKEY/x@rpc.example",
        "wss://user:SECRETKEY#x@rpc.example",
        "https://user:x?SECRETKEY@rpc.example",
        "https://user:SECRETKEY",
        "https://user:[SECRETKEY]@rpc.example",
        "https://rpc.example/?mail=a@SECRETKEY",
        "https://rpc.example#SECRETKEY",
        "ftp://rpc.example/SECRETKEY",
    ],
)
def test_no_message_shows_the_secret(url):
    texts = [redact_url(url)]
    for make in (parse, connect):
        try:
            endpoint = make(url)
            texts += endpoint.name, repr(endpoint)
        except ConfigError as error:
            texts.append(str(error))
    assert "secretkey" not in " ".join(texts).lower()


def test_the_host_and_a_socket_path_are_shown():
    assert redact_url("https://a:b@rpc.example:8545/v2/key") == "https://rpc.example:8545"
    assert redact_url("/run/geth.ipc") == "/run/geth.ipc"


def test_an_error_that_repeats_the_request_is_masked_and_escaped():
    at = parse("https://user:pass%2Fword@rpc.example/?key=ab%2Bcd")
    token = base64.b64encode(b"user:pass/word").decode()
    text = f"\x1b[2J\nBasic {token} pass/word pass%2Fword ab+cd ab%2Bcd"
    error = rpc.redacted_error(at.name, 1, text, None, rpc.ResponseContext(redact=at.redact))
    assert error.message == "\\x1b[2J\\nBasic … … … … …"
