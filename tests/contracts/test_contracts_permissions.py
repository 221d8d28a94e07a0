"""The documentation lists every state-changing function and its callers, and code is immutable."""

from pathlib import Path

import pytest

from keeper.contracts import artifact
from tests.contracts.contracts_page import FOLDER, NAMES, PAGE

BEGIN, END = "<!-- powers: begin -->\n", "\n<!-- powers: end -->"
FORBIDDEN = (
    "is_delegate_call",
    "selfdestruct",
    "create_minimal_proxy_to",
    "create_copy_of",
    "create_",
)
OWN_CODE = (
    "`create_minimal_proxy_to`",
    "create_minimal_proxy_to(self, salt=convert(msg.sender, bytes32))",
    "raw_call(self, action, max_outsize=32, is_delegate_call=True)",
)
"""A contract with the module `sandbox` may clone and delegate to its own code only."""
ONCE = {"Committee": "genesis"} | dict.fromkeys(
    ("Awards", "Bonds", "Escrow", "Insurance", "Intents", "Perps", "Vault"), "bind"
)
"""The deployer's only calls; each works once."""


def documented_powers() -> dict[str, dict[str, str]]:
    """Return contract → function → permitted callers, as documented."""
    text = PAGE.read_text()
    lines = text[text.index(BEGIN) + len(BEGIN) : text.index(END)].splitlines()[2:]
    powers: dict[str, dict[str, str]] = {}
    for line in lines:
        contract, functions, callers = (cell.strip() for cell in line.strip("|").split("|"))
        for function in functions.split(", "):
            assert function not in powers.setdefault(contract, {}), f"{contract}.{function} twice"
            powers[contract][function] = callers
    return powers


@pytest.mark.parametrize("name", NAMES)
def test_every_state_changing_function_is_documented(name: str) -> None:
    changing = {
        entry["name"]
        for entry in artifact(name).abi
        if entry["type"] == "function" and entry["stateMutability"] not in ("view", "pure")
    }
    assert set(documented_powers().get(name, ())) == changing


def test_the_deployer_keeps_no_privilege() -> None:
    rights = {
        contract: function
        for contract, functions in documented_powers().items()
        for function, callers in functions.items()
        if "deployer" in callers
    }
    assert rights == ONCE
    for name in ONCE:
        source = (FOLDER / f"{name}.vy").read_text()
        for module in ("gated", "seal_limit"):
            if f"initializes: {module}" in source:
                source = (FOLDER / f"{module}.vy").read_text()
        assert source.count("self.deployer = empty(address)") == 1
        assert source.count("== self.deployer") == 1


@pytest.mark.parametrize("path", sorted(FOLDER.glob("*.vy")), ids=lambda path: path.stem)
def test_no_source_delegates_creates_or_destroys(path: Path) -> None:
    source = path.read_text()
    for use in OWN_CODE if path.stem == "sandbox" else ():
        source = source.replace(use, "")
    assert [construct for construct in FORBIDDEN if construct in source] == []


def test_only_helpers_that_keep_no_funds_have_a_sandbox() -> None:
    users = {path.stem for path in FOLDER.glob("*.vy") if "import sandbox" in path.read_text()}
    assert users == {"Close", "Protect", "UnwindV2"}


@pytest.mark.parametrize("path", sorted(FOLDER.glob("*.vy")), ids=lambda path: path.stem)
def test_no_source_limits_the_gas_of_a_call(path: Path) -> None:
    assert "gas=" not in path.read_text()
