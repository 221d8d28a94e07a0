"""Sepolia, Base Sepolia and Arbitrum Sepolia on loopback and on virtual time.

    python -m tests.support.testnets FOLDER

That plays a founder's first day. Sepolia is geth under the Amsterdam fork. The rollups are
`WorldChain`s behind endpoints that add each rollup's fees.
"""
