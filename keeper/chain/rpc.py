"""JSON-RPC 2.0 framing and errors, shared by all transports.

    call ──▶ {"id": 7, "method", "params"} ──▶ transport ──▶ {"id": 7, "result" | "error"}

A transport failure raises RemoteFault(ENDPOINT_DOWN), and a response that is not JSON-RPC raises
RemoteFault(MALFORMED). An error response raises `RpcError`, which records whether it concerns the
request or the endpoint's own limits.
"""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

import msgspec

from keeper.chain.provider_limits import NEEDS_SMALLER_RANGE, EndpointRefusal, refusal_of
from keeper.common.errors import Failure, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.text import printable
from keeper.web.pause import binding_s

Request = tuple[str, Sequence[Any]]

MAX_BODY = 64 << 20
"""The maximum response size, which bounds memory. A full block of logs takes a few MiB."""
LONGEST_PAUSE_S = 3600.0
"""An endpoint is used again within an hour after its plan was topped up."""

_REVERTED = 3
"""The JSON-RPC code geth, reth and anvil give an execution that reverted."""
_EVM_FAILURE = re.compile(
    r"revert|out ?of ?gas|invalid ?(fe)?opcode|opcode ?not ?found|invalid ?jump|bad ?instruction"
    r"|stack ?(underflow|overflow|limit)|write protection|return data out of bounds|evm ?error"
    r"|gas required exceeds|gas uint64 overflow|call depth|vm exception",
    re.IGNORECASE,
)
"""Messages of a call that failed inside the EVM. The contract is at fault, not the endpoint."""
_INVALID_PARAMETERS = -32602
_UNSUPPORTED_CODES = (-32601, _INVALID_PARAMETERS, -32701)
"""An unknown method, invalid parameters, and PublicNode's code for a query without an address."""
_NEVER_SERVED = {EndpointRefusal.METHOD, EndpointRefusal.PROOF_WINDOW, *NEEDS_SMALLER_RANGE}


class RpcError(RemoteFault):
    """The endpoint answered with an error.

    Args:
        endpoint: its URL without credentials.
        code, message, data: the fields of the error object.
        status: the HTTP status, if any.
        retry_after_s: its Retry-After in seconds, if any.
    """

    def __init__(
        self,
        endpoint: str,
        code: int,
        message: str,
        data: Any = None,
        *,
        status: int = 200,
        retry_after_s: float | None = None,
    ) -> None:
        reverted = code == _REVERTED or _EVM_FAILURE.search(message) is not None
        reason = Reason.REVERTED if reverted else Reason.RPC_ERROR
        refusal = None if reverted else refusal_of(code, message, status)
        prefix = f"{refusal.value}: " if refusal else ""
        is_limit = refusal in (EndpointRefusal.RATE, EndpointRefusal.QUOTA)
        super().__init__(
            endpoint, reason, f"{prefix}{code}: {message}",
            failure=Failure.REFUSED if reverted else _failure_of(code, refusal),
            retry_after_s=retry_after_s and binding_s(retry_after_s, is_limit=is_limit),
        )  # fmt: skip
        self.code, self.message, self.data, self.status = code, message, data, status
        self.refusal: EndpointRefusal | None = refusal


def _failure_of(code: int, refusal: EndpointRefusal | None) -> Failure:
    if refusal is EndpointRefusal.RATE:
        return Failure.PAUSED
    if refusal is EndpointRefusal.NO_BLOCK:
        return Failure.BEHIND
    if refusal is EndpointRefusal.PRUNED and code == _INVALID_PARAMETERS:  # as anvil reports it
        return Failure.REFUSED
    if refusal in _NEVER_SERVED or code in _UNSUPPORTED_CODES:
        return Failure.UNSUPPORTED
    return Failure.REFUSED if refusal else Failure.FAILED


class HttpStatusError(RemoteFault):
    """A server answered with an HTTP error that has no JSON-RPC error and shows no known limit."""

    def __init__(
        self, endpoint: str, status: int, detail: str = "", retry_after_s: float | None = None
    ) -> None:
        failure = Failure.of_status(status)
        pause_s = retry_after_s and binding_s(retry_after_s, is_limit=failure is Failure.PAUSED)
        super().__init__(
            endpoint, Reason.ENDPOINT_DOWN, f"HTTP status {status}{detail}",
            failure=failure, retry_after_s=pause_s,
        )  # fmt: skip
        self.status = status


class Rpc(Protocol):
    """One endpoint."""

    @property
    def name(self) -> str:
        """The URL without credentials, which is safe to log."""

    async def run(self) -> None:
        """Keep the connection alive where the transport has one; otherwise return at once."""

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Return the result of one call."""

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Return results in order; a failed one is its `RpcError`, as a value."""

    async def aclose(self) -> None:
        """Close open connections."""


def endpoint_down(endpoint: str, detail: str) -> RemoteFault:
    """Return the fault of an endpoint that does not answer."""
    return RemoteFault(endpoint, Reason.ENDPOINT_DOWN, detail)


def unreachable(endpoint: str, detail: str) -> RemoteFault:
    """Return the fault of an endpoint to which there is no connection."""
    return RemoteFault(endpoint, Reason.ENDPOINT_DOWN, detail, failure=Failure.UNREACHABLE)


def malformed(endpoint: str, detail: str) -> RemoteFault:
    """Return the fault of an endpoint whose response is malformed."""
    return RemoteFault(endpoint, Reason.MALFORMED, detail)


def frame(request_id: int, method: str, params: Sequence[Any]) -> dict[str, Any]:
    """Return one request object."""
    return {"jsonrpc": "2.0", "id": request_id, "method": method, "params": params}


encode = msgspec.json.encode


def decode(endpoint: str, raw: bytes | str) -> Any:
    """Return the JSON value.

    Raises:
        RemoteFault: it is not JSON, or is nested too deeply.
    """
    try:
        return msgspec.json.decode(raw)
    except (ValueError, RecursionError) as error:  # text that is not UTF-8 is no DecodeError
        raise malformed(endpoint, f"no JSON: {error}") from error


@dataclass(frozen=True, slots=True)
class ResponseContext:
    """Transport metadata of a response.

    Args:
        status: the HTTP status.
        retry_after_s: the Retry-After in seconds.
        redact: redacts credentials from the server's text.
    """

    status: int = 200
    retry_after_s: float | None = None
    redact: Callable[[str], str] = str


DEFAULT_CONTEXT = ResponseContext()


def redacted_error(
    endpoint: str, code: int, text: str, data: Any, context: ResponseContext
) -> RpcError:
    """Return an endpoint's error with its text redacted and safe to display."""
    message = printable(context.redact(text)[:500])  # a truncated key would escape redaction
    return RpcError(
        endpoint, code, message, data, status=context.status, retry_after_s=context.retry_after_s
    )


def outcome(endpoint: str, answer: Any, context: ResponseContext = DEFAULT_CONTEXT) -> Any:
    """Return the result of a response, or its RpcError as a value.

    Raises:
        RemoteFault: it is not a JSON-RPC response, or a gateway could not reach its node.
    """
    if not isinstance(answer, dict):
        raise malformed(endpoint, "the response is not a JSON object")
    error = answer.get("error")
    if context.status != 200 and not isinstance(error, dict):  # a gateway, not a node, answers
        text = str(error or answer.get("message") or "HTTP status")
        rpc_error = redacted_error(endpoint, context.status, text, None, context)
        if context.status >= 500 and rpc_error.refusal is None:
            detail = f": {rpc_error.message}"
            raise HttpStatusError(endpoint, context.status, detail, context.retry_after_s)
        return rpc_error
    if error is not None:
        if not isinstance(error, dict):
            raise malformed(endpoint, "the error is not a JSON object")
        code, message = error.get("code"), error.get("message")
        code = code if isinstance(code, int) else 0
        return redacted_error(endpoint, code, str(message), error.get("data"), context)
    if "result" not in answer:
        raise malformed(endpoint, "neither result nor error")
    return answer["result"]


def result(endpoint: str, answer: Any, context: ResponseContext = DEFAULT_CONTEXT) -> Any:
    """Return the result of a response.

    Raises:
        RpcError: the endpoint reports an error.
        RemoteFault: it is not a JSON-RPC response.
    """
    value = outcome(endpoint, answer, context)
    if isinstance(value, RpcError):
        raise value
    return value


def outcomes(
    endpoint: str, answers: Any, first: int, count: int, context: ResponseContext = DEFAULT_CONTEXT
) -> list[Any]:
    """Return a batch's outcomes in order of their ids `first`..`first + count − 1`.

    Raises:
        RemoteFault: answers are missing, doubled or malformed.
    """
    if isinstance(answers, dict):
        result(endpoint, answers, context)
    elif isinstance(answers, list) and len(answers) == 1 < count:
        result(endpoint, answers[0], context)  # geth refuses a batch with a list of one error
    if not isinstance(answers, list) or len(answers) != count:
        raise malformed(endpoint, "the batch's answers do not match its requests")
    by_id: dict[int, Any] = {}
    for answer in answers:
        value = outcome(endpoint, answer, context)
        request_id = answer.get("id")
        if not isinstance(request_id, int) or request_id in by_id:
            shown = context.redact(repr(request_id))
            raise malformed(endpoint, f"unexpected answer id {shown:.80}")
        by_id[request_id] = value
    try:
        return [by_id[first + index] for index in range(count)]
    except KeyError as error:
        raise malformed(endpoint, f"no answer with id {error}") from error


def retryable(method: str) -> bool:
    """Return whether a method is idempotent. Signed transactions are deduplicated by hash."""
    reads = ("eth_", "net_", "web3_", "debug_trace", "get")  # "get…" are Bitcoin's reads
    return method.startswith(reads) or method == "sendrawtransaction"
