"""Use the pages in a browser, compare them with the chains, and measure their requests."""
