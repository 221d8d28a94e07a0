"""The status of a liquidator's venue."""

DESK = {
    "venue": "aave", "chain": 8453, "people": 1_204, "near": 3, "predicted_uusd": 31_500_000,
    "realised_uusd": 30_250_000, "kept_uusd": 0, "acts": {"succeeded": 2, "reverted": 1},
    "notes": "", "trouble": "",
}  # fmt: skip
