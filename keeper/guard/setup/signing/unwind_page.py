"""Describe an unwind order on the page on which its owner signs it."""

from datetime import UTC, datetime

from eth_utils.address import to_checksum_address

from keeper.bridges.port import BridgeCall
from keeper.bridges.quotes import amount_text
from keeper.common.abi import calldata
from keeper.common.formatting import title
from keeper.common.units import PPM
from keeper.guard.setup.signing.requests import OwnerRequests
from keeper.guard.setup.signing.wallet import WalletPage, WalletRequest
from keeper.guard.unwind.order import (
    UNLIMITED,
    UnwindOrder,
)
from keeper.guard.unwind.signing import SigningInputs


def signing_page(
    unwind_order: UnwindOrder, inputs: SigningInputs, ask: OwnerRequests
) -> WalletPage:
    """Return the summary and the wallet requests for the signing page."""
    limit = f"{amount_text(unwind_order.max_amount, inputs.debt.decimals)} {inputs.debt.symbol}"
    bounds = [
        ("Only below a health factor of", f"{unwind_order.below_ppm / PPM:g}"),
        ("Up to a health factor of", f"{unwind_order.above_ppm / PPM:g}"),
    ]
    if unwind_order.max_sold:
        sold = amount_text(unwind_order.max_sold, inputs.collateral.decimals)
        bounds = [
            ("Maximum sold, at any health factor", f"{sold} {inputs.collateral.symbol}"),
            ("Proceeds beyond the debt", "go to this account"),
        ]
    rows = [
        ("Account", to_checksum_address(unwind_order.owner)),
        ("Sells", f"{inputs.collateral.symbol} to repay {inputs.debt.symbol}"),
        *bounds,
        ("May close the loan", "yes" if unwind_order.allow_full else "no"),
        ("Maximum slippage", f"{unwind_order.slip_bps / 100:g} %"),
        ("Maximum repaid in total", limit),
        ("Expires", expiry_text(unwind_order.until)),
    ]

    async def answered(answer: bytes | None) -> bool:
        return answer is not None

    text = "let the helper contract take the collateral for this order."
    requests = [WalletRequest("Sign the order.", inputs.order_data(unwind_order), answered)]
    if not inputs.is_contract:
        requests.insert(0, WalletRequest(title(text), inputs.permit_data(unwind_order), answered))
    elif inputs.allowance < inputs.collateral.amount:
        data = calldata("approve(address,uint256)", inputs.helper, UNLIMITED)
        call = BridgeCall(inputs.chain, inputs.a_token, data)
        requests.insert(0, ask.unwind_approval(text, call, inputs.helper))
    return WalletPage(
        "Sign an unwind order",
        "The order lets your keeper sell your collateral to repay your debt, within these limits."
        " A sale takes all that the slippage allows, and your wallet receives the surplus.",
        [("Limits", rows)],
        requests,
        to_checksum_address(unwind_order.owner),
    )


def expiry_text(seconds: int) -> str:
    """Return the date and time of an order's `until`."""
    return datetime.fromtimestamp(min(seconds, 253_402_300_799), UTC).isoformat(" ")  # year 9999
