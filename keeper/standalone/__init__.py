"""The standalone keeper, which protects loans and liquidates without a network.

`node.py` builds it from the base in keeper/node, the guard and the liquidator. A member of a
network runs the same two services once it uses one (`services.py`). `holdings.py` and
`withdrawal.py` serve `keeper wallet`.
"""
