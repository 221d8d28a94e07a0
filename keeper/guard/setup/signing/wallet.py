"""Describe what a wallet is asked to sign and send, and the page that explains it."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from eth_utils.address import to_checksum_address

from keeper.bridges.port import BridgeCall
from keeper.common.formatting import chain_name
from keeper.common.units import ChainId
from keeper.transactions.sessions.session import Session
from keeper.web.wallet_queue import Check

_MAX_EXACT_INTEGER = 2**53
"""JavaScript rounds integers from here on."""
Rows = Sequence[tuple[str, str]]


@dataclass(frozen=True, slots=True)
class WalletRequest:
    """One transaction to send, or EIP-712 data to sign.

    Args:
        text: what it does, for the user.
        content: the transaction, or the data.
        check: see `Check`.
        any_account: the wallet may use another account than the page's. The request then needs
            no earlier one, so the page may move it into an earlier batch.
    """

    text: str
    content: BridgeCall | Mapping[str, Any]
    check: Check
    any_account: bool = False

    def json(self) -> dict[str, Any]:
        """Return it with the parameters of `eth_sendTransaction` or `eth_signTypedData_v4`."""
        if isinstance(call := self.content, BridgeCall):
            chain, to = call.chain, to_checksum_address(call.to)
            content: dict[str, Any] = {
                "transaction": {"to": to, "data": "0x" + call.data.hex(), "value": hex(call.value)}
            }
        else:
            chain = ChainId(call["domain"].get("chainId", 0))
            content = {"typed_data": _for_javascript(call)}
        place = {"chain": hex(chain), "chain_name": chain_name(chain)} if chain else {}
        return {"text": self.text, "any_account": self.any_account, **place, **content}


@dataclass(frozen=True, slots=True)
class WalletPage:
    """The content and the requests of the page. All text is shown literally.

    Args:
        title, intro: its heading, and the paragraph that stays in view beside the button.
        sections: (heading, rows of a name and a value).
        requests: in the order in which the wallet is asked.
        account: the address that must answer.
        queued: the account is a contract wallet, whose other owners may confirm later. The page
            then also offers each chain's transactions as a file for Safe's Transaction Builder.
        warnings: sentences that are in view while the sections are folded.
    """

    title: str
    intro: str
    sections: Sequence[tuple[str, Rows]]
    requests: Sequence[WalletRequest]
    account: str = ""
    queued: bool = False
    warnings: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class PagePreview:
    """The page that results from one set of choices, before the wallet is asked.

    Args:
        page: its texts, without requests.
        form: the charts and the controls, as JSON.
        obstacle: why the owner cannot continue with these choices, or an empty string.
    """

    page: WalletPage
    form: Mapping[str, Any]
    obstacle: str = ""


Propose = Callable[[bytes], PagePreview]
"""Takes the choices as JSON, or nothing for the first ones. `ValueError` refuses them."""


def _for_javascript(value: Any) -> Any:
    """Return a JSON value with large integers as decimal strings, which wallets accept."""
    match value:
        case Mapping():
            return {key: _for_javascript(part) for key, part in value.items()}
        case list() | tuple():
            return [_for_javascript(part) for part in value]
        case bytes():
            return "0x" + value.hex()
        case int() if abs(value) >= _MAX_EXACT_INTEGER:
            return str(value)
    return value


class Wallet(Protocol):
    """The means by which an owner answers requests."""

    @property
    def is_present(self) -> bool:
        """Whether the owner can answer now. Otherwise the open requests are only printed."""

    def without_signatures(self) -> Wallet:
        """Return the wallet for a further page, which the given signatures do not answer."""

    async def fulfil(self, page: WalletPage, session: Session) -> bool:
        """Have a page's requests done. Return False if they were only printed."""
