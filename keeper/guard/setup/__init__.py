"""Set up an owner's protection orders. Nothing here depends on the command line.

search (loans and funds) ─▶ plan (orders) ─▶ drafts ─▶ requests ─▶ grant (the owner's wallet)
"""
