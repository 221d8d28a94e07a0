"""Format amounts, durations, addresses and chain names for display."""

from datetime import UTC, datetime

from keeper.common.units import NO_DEBT, PPM

MAX_HEALTH = 10 * PPM
"""Higher health factors are shown as "> 10"."""


def short(identity: bytes) -> str:
    """Abbreviate an account or an address: 0xfc17…11ac."""
    return f"0x{identity.hex()[:4]}…{identity.hex()[-4:]}"


def utc_time(at: int) -> str:
    """Format Unix seconds: 2026-03-01 12:00:00 UTC."""
    return f"{datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M:%S} UTC"


def keeper_name(address: bytes) -> str:
    """Return a keeper's name. Unlike its index in the committee, it is the same in every epoch."""
    return f"Keeper {short(address)}"


def rate_text(ppm: int) -> str:
    """Return a share as a percentage with two places: 12.50 %."""
    return f"{ppm / 10_000:z,.2f} %"


def health(ppm: int) -> str:
    """Return a health factor with two places, rounded down."""
    return "> 10" if ppm >= MAX_HEALTH else f"{ppm // 10_000 / 100:.2f}"


CHAINS = {
    1: ("Ethereum", "ETH"),
    10: ("OP Mainnet", "ETH"),
    56: ("BNB Smart Chain", "BNB"),
    100: ("Gnosis", "xDAI"),
    130: ("Unichain", "ETH"),
    137: ("Polygon", "POL"),
    146: ("Sonic", "S"),
    324: ("ZKsync Era", "ETH"),
    999: ("HyperEVM", "HYPE"),
    5000: ("Mantle", "MNT"),
    8453: ("Base", "ETH"),
    9745: ("Plasma", "XPL"),
    42161: ("Arbitrum One", "ETH"),
    42220: ("Celo", "CELO"),
    43114: ("Avalanche", "AVAX"),
    57073: ("Ink", "ETH"),
    59144: ("Linea", "ETH"),
    81457: ("Blast", "ETH"),
    534352: ("Scroll", "ETH"),
    11155111: ("Sepolia", "ETH"),
}
"""Chain id → (name, native token). Other chains are shown by their id."""


def chain_name(chain: int) -> str:
    """Return a chain's display name: Base, chain 31501."""
    return CHAINS[chain][0] if chain in CHAINS else f"chain {chain}"


def gas(wei: int, chain: int) -> str:
    """Format an amount of a chain's native token with its symbol: 0.25 ETH."""
    return f"{native_amount(wei)} {CHAINS[chain][1] if chain in CHAINS else 'native tokens'}"


def title(clause: str) -> str:
    """Capitalize the first letter of a clause."""
    return clause[:1].upper() + clause[1:]


def native_amount(wei: int) -> str:
    """Format an amount of a native token with up to four decimals, rounded down."""
    return f"{wei // 10**14 / 10**4:,.4f}".rstrip("0").rstrip(".")


def count(number: int, singular: str, plural: str = "") -> str:
    """Return a number with its noun: 1 account, 12 accounts."""
    return f"{number:,} {singular if number == 1 else plural or singular + 's'}"


def sentence(clause: str) -> str:
    """Return a clause as a sentence."""
    return title(clause).rstrip(".") + "."


def ratio(ppm: int) -> str:
    """Format a health factor."""
    return "without debt" if ppm >= NO_DEBT else f"{ppm / PPM:.3f}"


def percent(ppm: int) -> str:
    """Format a fraction as percent, rounded down, with a decimal only below 10 %."""
    return f"{ppm // 10_000 if ppm >= 100_000 else ppm // 1_000 / 10:g} %"


def duration(seconds: int) -> str:
    """Format a duration in seconds, minutes or hours."""
    if seconds < 120:
        return f"{seconds} s"
    return f"{seconds // 60} min" if seconds < 7_200 else f"{seconds // 3_600} h"


def round_up(amount: int) -> int:
    """Round up to two significant digits, for an amount that a person will type."""
    step: int = 10 ** max(len(str(amount)) - 2, 0)
    return -(-amount // step) * step
