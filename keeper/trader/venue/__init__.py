"""Request credit, place orders and set triggers at a venue, and check them beforehand."""
