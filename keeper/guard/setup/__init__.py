"""Keep an owner's signed orders in line with its loans. Nothing here depends on the command line.

    search ─▶ facts ─┬▶ difference (pure) ─┬▶ grant: drafts, requests, the owner's wallet
              intent ┘                     └▶ advice, watch: the running keeper's conditions

Terms:
    intent: the owner's stored choices for an address, which name no amounts of today's loans.
    facts: the address's loans, funds and signed orders at one reading.
    difference: a reason why the signed orders are not those that the intent needs for the facts.
    payer: the wallet whose funds the orders use. By default it is the borrower.
    signer: the wallet that one run asks. The payer signs for funds, and the borrower for sales.
"""
