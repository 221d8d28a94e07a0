"""Health checks, alerts, notifications and Prometheus rules."""
