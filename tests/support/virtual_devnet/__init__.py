"""Run a devnet's scenario in one process, on virtual time.

    python -m tests.support.virtual_devnet devnet up --scenario protect

The arguments and the output are those of `keeper`. The scenario, the nodes and their loopback
connections run unchanged. Time passes only while all of them wait, so a busy machine changes no
result. A scenario cannot run here if it starts other programs than anvil, `keeper` and policies.
"""
