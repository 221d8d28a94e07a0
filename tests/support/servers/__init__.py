"""Stand-ins for HTTP and for the services on loopback."""
