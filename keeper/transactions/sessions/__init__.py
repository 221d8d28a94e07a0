"""Send the transactions of a command or a client, so that it can be repeated safely."""
