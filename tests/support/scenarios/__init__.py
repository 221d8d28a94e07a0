"""Devnet scenarios that only check the product, and which `keeper devnet up` does not offer.

    python -m tests.support.scenarios devnet up --scenario flows

The arguments and the output are those of `keeper`.
"""
