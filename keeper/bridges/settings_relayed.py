"""`[bridges.NAME]` of kinds across and cctp: bridges that others run and secure.

    [bridges.usdc_across]                     [bridges.usdc_cctp]
    kind = "across"                           kind = "cctp"
    asset = "USDC"                            asset = "USDC"
    fee_ppm = 1000                            fee_ppm = 200      # the fee ceiling
    fee_fixed = 100000                        service = "https://iris-api.circle.com"
    p95_s = 30                                p95_s = 30
    [bridges.usdc_across.chains.8453]         [bridges.usdc_cctp.chains.8453]
    pool = "0x…"  token = "0x…"               domain = 6
    handler = "0x…"                           messenger = "0x…"  transmitter = "0x…"  token = "0x…"

The fee ceiling is in units of the token plus ppm of the input. An Across section may also have
`service` and `api_key` for its quotes.
"""

from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

from keeper.bridges.across.fees import AcrossApi
from keeper.bridges.across.lane import Across, AcrossEnd
from keeper.bridges.cctp.lane import Cctp, CctpEnd
from keeper.bridges.known import ACROSS_SERVICE, CCTP_SERVICE, is_across_pool
from keeper.bridges.settings_fields import address, known, timing, whole
from keeper.common.hashing import keccak
from keeper.common.units import PPM, ChainId, symbol

_LANE = {"kind", "asset", "fee_ppm", "p50_s", "p95_s", "chains"}
PATIENCE_S = 600
"""A deposit that is not filled within ten minutes expires and is refunded."""


def across_of(row: Mapping[str, Any]) -> Across:
    """Return the token of a section of kind across.

    Raises:
        ValueError, KeyError, TypeError, AttributeError: the section is invalid.
    """
    known(row, _LANE | {"fee_fixed", "patience_s", "service", "api_key"})
    ends = []
    for name, body in row["chains"].items():
        known(body, {"pool", "token", "handler"})
        handler = address(body["handler"]) if "handler" in body else b""
        ends.append(
            AcrossEnd(ChainId(int(name)), address(body["pool"]), address(body["token"]), handler)
        )
    if len(ends) < 2:
        raise ValueError("a token is on at least two chains")
    public = all(is_across_pool(end.chain, end.pool) for end in ends)
    url = _service(row, ACROSS_SERVICE) if public or "service" in row else ""
    key = str(row.get("api_key", "")).strip()
    if not (key.isascii() and key.isprintable()):
        raise ValueError("api_key contains characters that an HTTP header cannot carry")
    return Across(
        symbol(row["asset"]), ends, whole(row, "fee_fixed", 0), _fee(row),
        whole(row, "patience_s", PATIENCE_S), verifier=keccak(b"across"), timing=timing(row),
        api=AcrossApi(url, key, required="service" in row),
    )  # fmt: skip


def cctp_of(row: Mapping[str, Any]) -> Cctp:
    """Return the token of a section of kind cctp.

    Raises:
        ValueError, KeyError, TypeError, AttributeError: the section is invalid.
    """
    known(row, _LANE | {"service"})
    ends = []
    for name, body in row["chains"].items():
        known(body, {"domain", "messenger", "transmitter", "token"})
        places = (address(body[key]) for key in ("messenger", "transmitter", "token"))
        ends.append(CctpEnd(ChainId(int(name)), whole(body, "domain"), *places))
    if len(ends) < 2 or len({end.domain for end in ends}) != len(ends):
        raise ValueError("a token is on at least two chains, each with a domain of its own")
    service = _service(row, CCTP_SERVICE)
    return Cctp(
        symbol(row["asset"]), ends, _fee(row), service, verifier=keccak(b"cctp"),
        timing=timing(row),
    )  # fmt: skip


def _service(row: Mapping[str, Any], default: str) -> str:
    service = str(row.get("service", default))
    if urlsplit(service).scheme not in ("http", "https") or not urlsplit(service).hostname:
        raise ValueError(f"service {service!r} is no http address")
    return service.rstrip("/")


def _fee(row: Mapping[str, Any]) -> int:
    fee = whole(row, "fee_ppm")
    if fee >= PPM:
        raise ValueError(f"fee_ppm {fee} leaves nothing")
    return fee
