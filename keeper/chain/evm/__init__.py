"""EVM-specific chain access: client, headers, tries, receipts and ABI.

The parent package has the code that all kinds of chain share.
"""
