"""Token transfers over Hyperlane's bridges (warp routes), with keepers as validators."""
