"""`keeper route`: quote routes and inspect bridges, pools and shipments."""
