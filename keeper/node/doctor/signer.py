"""`keeper doctor`: check that the remote signer signs for each account, and how fast."""

import trio

from keeper.common.errors import ConfigError
from keeper.node.doctor.finding import Finding, failure, ok, warning
from keeper.settings.sections import SignerSection
from keeper.transactions.signing.web3signer import NotSigned, RemoteSigner, tls_of

SLOW_S = 1.0
"""A liquidation that takes longer to sign loses to competitors."""


async def check_signer(section: SignerSection) -> list[Finding]:
    """Have each account sign a message that is not a transaction.

    Raises:
        ConfigError: the signer's URL is invalid.
    """
    try:
        tls = tls_of(section)
    except ConfigError as error:
        return [failure("signer", error.what, error.remedy)]
    findings = []
    # A keeper sends from one account per role: urgent, settlement or housekeeping.
    for role, address in section.accounts.items():
        check, began = f"signer_{role}", trio.current_time()
        try:
            await RemoteSigner(section.url, address, tls).check()
        except NotSigned as fault:
            findings.append(failure(check, f"{fault.culprit}: {fault.detail}", fault.remedy))
            continue
        elapsed_s = trio.current_time() - began
        text = f"signs for 0x{address.hex()} in {elapsed_s:.2f} s"
        if elapsed_s > SLOW_S:
            remedy = "move the signer closer; its delay lets competitors win"
            findings.append(warning(check, text, remedy))
        else:
            findings.append(ok(check, text))
    return findings
