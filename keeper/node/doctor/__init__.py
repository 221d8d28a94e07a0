"""`keeper doctor`: preflight checks that find what would prevent a node from working.

    machine.py  keccak, engines, disk, clock ─┐
    home.py     configuration, keys, ports   ─┼─▶ Finding(check, grade, message, remedy) ─▶ CLI
    chains.py   endpoints, contracts, gas    ─┘

Measuring is separate from grading. The grading functions are pure, so every grade has a test.
"""
