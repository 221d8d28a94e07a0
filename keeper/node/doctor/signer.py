"""The service that keeps keys: whether it signs for each account, and how fast."""

import trio

from keeper.node.doctor.finding import Finding, bad, fine, odd
from keeper.settings.sections import SignerSection
from keeper.transactions.web3signer import NotSigned, RemoteSigner

SLOW_S = 1.0
"""A liquidation that is signed later stands behind others."""


async def signs(section: SignerSection) -> list[Finding]:
    """Let each account sign a text that is no transaction.

    Raises:
        ConfigError: the service has an impossible address.
    """
    found = []
    for lane, address in section.accounts.items():
        check, began = f"signer_{lane}", trio.current_time()
        try:
            await RemoteSigner(section.url, address).check()
        except NotSigned as fault:
            found.append(bad(check, f"{fault.culprit}: {fault.detail}", fault.remedy))
            continue
        took = trio.current_time() - began
        said = f"signs for 0x{address.hex()} in {took:.2f} s"
        if took > SLOW_S:
            remedy = "bring it nearer; while it signs, others are served first"
            found.append(odd(check, said, remedy))
        else:
            found.append(fine(check, said))
    return found
