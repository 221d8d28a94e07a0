"""The types that a keeper and a policy exchange. They import nothing else of `policies`.

The built-in policies and `policies.lib` import these modules. Authors import `policies.api`.
"""
