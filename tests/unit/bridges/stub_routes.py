"""Chains and services that answer as those of the built-in bridges do."""

from types import SimpleNamespace
from urllib.parse import parse_qs, urlsplit

from keeper.bridges import known
from keeper.bridges.services import ServiceAnswer
from keeper.chain.port import Simulation
from keeper.common.hashing import keccak

BASE, ARBITRUM, USD, ME = 8453, 42161, 10**6, b"\x77" * 20
STRANGER = "0x" + "66" * 20
FEES = [
    {"finalityThreshold": 1000, "minimumFee": 1.3},
    {"finalityThreshold": 2000, "minimumFee": 0},
]


def chain_of(chain, allowance):
    """Return a chain on which the built-in contracts answer as their sources define."""
    cctp = known.table()["cctp"]
    values = {
        "balanceOf(address)": 5_000 * USD, "allowance(address,address)": allowance, "decimals()": 6,
        "remoteTokenMessengers(uint32)": int(cctp["messenger"], 16), "fillDeadlineBuffer()": 21_600,
        "localMessageTransmitter()": int(cctp["transmitter"], 16),
        "localDomain()": known.cctp_domain(chain),
        "wrappedNativeToken()": int.from_bytes(known.tokens(chain)["WETH"]),
    }  # fmt: skip
    answers = {keccak(name.encode())[:4]: value for name, value in values.items()}

    async def calls(calls, _):
        return [Simulation(True, answers.get(call.data[:4], 0).to_bytes(32)) for call in calls]

    return SimpleNamespace(calls=calls)


def service(status=200, fees=FEES, allowance=10**7, gas=10_000, ppm=300, instant=20_000 * USD):
    async def fetch(_, url, _headers=None):
        path, query = urlsplit(url).path, parse_qs(urlsplit(url).query)
        if status != 200:
            return ServiceAnswer(error=f"it answered HTTP {status}", status=status)
        if path.endswith("/suggested-fees"):
            total = gas + int(query["amount"][0]) * ppm // 10**6
            parts = {"totalRelayFee": {"total": str(total)}, "relayerGasFee": {"total": str(gas)}}
            deposit = {"exclusiveRelayer": STRANGER, "exclusivityDeadline": 3, "fillDeadline": "9"}
            return ServiceAnswer(parts | deposit | {"estimatedFillTimeSec": 45})
        if path.endswith("/limits"):
            return ServiceAnswer({"minDeposit": "50000", "maxDepositInstant": str(instant)})
        bodies = {
            "/v2/burn/USDC/fees/3/6": fees,
            "/v2/fastBurn/USDC/allowance": {"allowance": allowance},
        }
        return ServiceAnswer(bodies[path])

    return fetch
