"""The network's general properties: cost, parameters, deployment and incentives."""
