"""Open a TCP or TLS stream to an outside service, directly or through the operator's proxy.

`KEEPER_PROXY` names an HTTP proxy, which is asked for a tunnel (CONNECT, RFC 9110 section 9.3.6).
TLS runs inside the tunnel, so the proxy sees only the host and port of a TLS service. Loopback and
the hosts in `KEEPER_NO_PROXY` are reached directly. `HTTPS_PROXY` and similar variables are
ignored, because they are often set for other programs.
"""

import os
import ssl
from contextlib import suppress
from functools import cache
from ipaddress import ip_address, ip_network

import h11
import trio

from keeper.common.endpoint_url import EndpointUrl, parse
from keeper.common.errors import ConfigError, Failure, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.text import printable
from keeper.web.tls import client_context

PROXY_VARIABLE, NO_PROXY_VARIABLE = "KEEPER_PROXY", "KEEPER_NO_PROXY"
STREAM_ERRORS = OSError, trio.BrokenResourceError, h11.RemoteProtocolError
_LOOPBACK = "localhost", "127.0.0.0/8", "::1", "0.0.0.0/32", "::"
_TLS_SCHEMES = "https", "wss"


async def dial(url: EndpointUrl, tls: ssl.SSLContext | None = None) -> trio.abc.Stream:
    """Return an open stream to a URL. `tls` replaces the system's trusted certificates.

    Raises:
        RemoteFault: the connection, the proxy or the TLS handshake has failed.
    """
    host, proxy = ascii_host(url), proxy_for(url)
    try:
        if proxy is None:
            stream: trio.abc.Stream = await trio.open_tcp_stream(host, url.port)
        else:
            stream = await _open_tunnel(proxy, url)
        return await _secure(stream, url, tls)
    except (*STREAM_ERRORS, UnicodeError) as error:
        raise unreachable(url, cause_of(error, url)) from None


def proxy_for(url: EndpointUrl) -> EndpointUrl | None:
    """Return the proxy through which a URL is reached, if any.

    Raises:
        RemoteFault: the proxy's URL is invalid. The request must not leave without the proxy.
    """
    if not (proxy := os.environ.get(PROXY_VARIABLE, "").strip()):
        return None
    direct = os.environ.get(NO_PROXY_VARIABLE, "").lower().replace(",", " ").split()
    if any(_covers(pattern, url.host) for pattern in (*_LOOPBACK, *direct)):
        return None
    try:
        return parse(proxy, ("http", "https"))
    except ConfigError:
        detail = f"{PROXY_VARIABLE} must have the form http(s)://[USER:PASSWORD@]HOST:PORT"
        raise unreachable(url, detail) from None


def _covers(pattern: str, host: str) -> bool:
    """Return whether a host is in an IP range, or in a domain."""
    with suppress(ValueError):
        return ip_address(host) in ip_network(pattern, strict=False)
    return pattern == "*" or f".{host}".endswith(f".{pattern.lstrip('*.')}")


async def _open_tunnel(proxy: EndpointUrl, url: EndpointUrl) -> trio.abc.Stream:
    try:
        stream = await _secure(await trio.open_tcp_stream(ascii_host(proxy), proxy.port), proxy)
        try:
            await _request_tunnel(stream, proxy, authority(url))
        except BaseException:
            await trio.aclose_forcefully(stream)
            raise
    except (*STREAM_ERRORS, h11.LocalProtocolError) as error:
        raise unreachable(url, f"proxy {proxy.name}: {cause_of(error, proxy)}") from None
    return stream


async def _request_tunnel(stream: trio.abc.Stream, proxy: EndpointUrl, target: str) -> None:
    headers = [("Host", target)] + [
        ("Proxy-Authorization" if name == "Authorization" else name, text)
        for name, text in proxy.headers
    ]
    http = h11.Connection(h11.CLIENT)
    request = h11.Request(method="CONNECT", target=target, headers=headers)
    await stream.send_all(http.send(request) + http.send(h11.EndOfMessage()))
    while not isinstance(event := http.next_event(), h11.Response):
        if event is h11.NEED_DATA:
            if not (received := await stream.receive_some()):
                raise trio.BrokenResourceError
            http.receive_data(bytes(received))
    if event.status_code >= 300:
        raise ConnectionRefusedError(f"it refused the tunnel with HTTP {event.status_code}")


async def _secure(
    stream: trio.abc.Stream, url: EndpointUrl, tls: ssl.SSLContext | None = None
) -> trio.abc.Stream:
    """Return the stream with TLS if the URL needs that. A failure closes the stream."""
    if url.scheme not in _TLS_SCHEMES:
        return stream
    try:
        secured = trio.SSLStream(
            stream, tls or _system_tls(), server_hostname=ascii_host(url), https_compatible=True
        )
        await secured.do_handshake()
    except BaseException:
        await trio.aclose_forcefully(stream)
        raise
    return secured


@cache
def _system_tls() -> ssl.SSLContext:
    """Load the system's certificates once; that takes tens of milliseconds."""
    context = client_context()
    context.set_alpn_protocols(["http/1.1"])
    return context


def ascii_host(url: EndpointUrl) -> str:
    """Return a URL's host as DNS spells it. Raises RemoteFault if there is no such spelling."""
    if url.host.isascii():
        return url.host
    import idna  # Python's own codec has the rules of 2003, by which "ß" names another host

    try:
        return idna.encode(url.host).decode()
    except UnicodeError:
        raise unsendable(url) from None


def authority(url: EndpointUrl) -> str:
    """Return a URL's host and port as a request names them."""
    return f"[{url.host}]:{url.port}" if ":" in url.host else f"{ascii_host(url)}:{url.port}"


def cause_of(error: BaseException, url: EndpointUrl) -> str:
    """Return why a stream has failed, without the URL's secrets."""
    while not str(error) and error.__cause__:  # trio wraps a TLS error in one without a text
        error = error.__cause__
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"the TLS certificate is not trusted: {printable(error.verify_message)}"
    text = printable(url.redact(str(error))[:200]) or "the connection was closed"
    return f"TLS failed: {text}" if isinstance(error, ssl.SSLError) else text


def unreachable(url: EndpointUrl, detail: str) -> RemoteFault:
    """Return the fault of a request that was not sent."""
    return RemoteFault(url.name, Reason.ENDPOINT_DOWN, detail, failure=Failure.UNREACHABLE)


def unsendable(url: EndpointUrl) -> RemoteFault:
    """Return the fault of an invalid request. It quotes nothing, since that may be a secret."""
    return unreachable(url, "the URL or a header cannot be sent as it is written")
