"""Run a devnet's scenario in one process, on virtual time.

    python -m tests.support.virtual_devnet devnet up --scenario protect

The arguments and the output are those of `keeper`. Time passes only while the scenario and all
nodes wait, so computing takes none, and no policy exceeds its budget. The nodes run without the
home's lock, signals and reloads of `keeper run`. A scenario cannot run here if it starts other
programs than anvil, geth, `keeper` and policies.
"""
