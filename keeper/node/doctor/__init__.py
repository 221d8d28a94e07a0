"""`keeper doctor`: preflight checks for problems that would stop a node.

    machine.py  keccak, disk, clock ──────────┐
    home.py     configuration, keys, ports   ─┼─▶ Finding(check, grade, message, remedy) ─▶ CLI
    chains.py   endpoints, contracts, gas    ─┘

Measuring is separate from grading. The grading functions are pure, so every grade has a test.
"""
