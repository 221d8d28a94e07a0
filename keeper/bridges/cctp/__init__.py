"""CCTP v2: USDC is burned on one chain and minted on another after Circle attests the burn."""
