"""Have an owner's wallet sign the planned orders, in a browser or with a key."""
