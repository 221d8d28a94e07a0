"""Compare what the pages show with the chains, and measure what their requests cost."""
