"""The programs beside anvil that run local chains: geth, litecoind and a simulated beacon node."""
