"""Other people's markets, a folder each.

Our own contracts are in keeper/contracts; the loop that runs a policy on a venue is in
keeper/policy_runtime.
"""
