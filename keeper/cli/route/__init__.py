"""`keeper route`: quote routes and inspect bridges, swap pools and bridge transfers."""
