"""An account and a payment for the wallet's page, and markup that no page may run."""

from eth_account import Account

from keeper.bridges.port import BridgeCall
from keeper.guard.setup.signing.page_server import answer_of_length
from keeper.guard.setup.signing.wallet import WalletRequest

KEY = b"\x07" * 32
ACCOUNT = Account.from_key(KEY).address
MARKUP = "<img src=x onerror=alert(1)>"
PAYMENT = WalletRequest("Pay", BridgeCall(8453, b"\x01" * 20, b"", 10**18), answer_of_length(32))
