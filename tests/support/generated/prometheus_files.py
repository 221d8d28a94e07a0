"""Generate the Prometheus alert rules and the Grafana dashboard.

ALERT_KINDS ─▶ keeper_trouble{kind, about} ─▶ rules(): one rule per alert kind, with its title
PANELS ─▶ dashboard(): one query per panel

The gauge `keeper_trouble` is 1 for each active alert, and `about` is its chain, account or keeper.
"""

from typing import Any

from keeper.node.monitoring.alerts import Urgency
from keeper.node.monitoring.kinds import ALERT_KINDS

SEVERITY = {Urgency.ACT: "critical", Urgency.SOON: "warning"}
DOWN_S = 15
"""A keeper that two scrapes in a row did not reach is down, not restarting."""

PANELS = (
    # title, Grafana unit, width out of 24, query, legend
    ("Active alerts", "short", 24, "keeper_trouble", "{{instance}} {{kind}} {{about}}"),
    ("Views per minute", "short", 8, "rate(keeper_final_view[5m]) * 60", "{{instance}}"),
    (
        "Final views not yet sealed",
        "short",
        8,
        "keeper_final_view - keeper_sealed_view",
        "{{instance}}",
    ),
    ("Round trip", "s", 8, "keeper_p2p_round_trip_seconds", "{{instance}} {{peer}}"),
    ("Votes late", "s", 8, "keeper_p2p_lateness_seconds", "{{instance}} {{peer}}"),
    ("Age of a chain's state", "s", 8, "keeper_risk_state_age_seconds", "chain {{chain}}"),
    ("Bids per hour", "short", 8, "rate(keeper_bids_total[1h]) * 3600", "{{instance}}"),
    (
        "Transactions per hour",
        "short",
        8,
        "sum by (instance, status) (rate(keeper_transactions_closed_total[1h])) * 3600",
        "{{instance}} {{status}}",
    ),
    (
        "Accounts that may be liquidated",
        "short",
        8,
        "keeper_risk_unhealthy_accounts",
        "{{instance}}",
    ),
    ("Liquidated if prices fell", "currencyUSD", 8, "keeper_risk_liquidated_usd", "by {{fall}}"),
    (
        "Peer messages dropped per hour",
        "short",
        8,
        "sum by (instance, reason) (rate(keeper_p2p_dropped_total[1h])) * 3600",
        "{{instance}} {{reason}}",
    ),
    ("Notifications", "short", 8, "increase(keeper_messages_total[1d])", "{{outcome}}"),
    ("Log lines dropped", "short", 8, "keeper_log_lost_lines", "{{instance}}"),
    (
        "Missed work per hour, by cause",
        "short",
        12,
        "increase(keeper_policy_missed_total[1h])",
        "{{instance}} {{kind}} {{cause}}",
    ),
    ("Won per hour", "short", 12, "increase(keeper_policy_won_total[1h])", "{{instance}} {{kind}}"),
    ("Profit in 30 days", "currencyUSD", 12, "keeper_policy_profit_usd", "{{instance}} {{source}}"),
    ("Policies that answer", "short", 12, "keeper_policy_up", "{{instance}} {{kind}}"),
)


def rules() -> dict[str, Any]:
    """Return the Prometheus alert rules in the structure of its YAML file."""
    alerts = [
        {
            "alert": "KeeperDown",
            "expr": 'up{job="keeper"} == 0',
            "for": f"{DOWN_S}s",
            "labels": {"severity": "critical"},
            "annotations": {
                "summary": "Your keeper is silent.",
                "description": "{{ $labels.instance }} does not answer. Check that it is running: "
                "keeper status",
            },
        }
    ]
    for name, kind in ALERT_KINDS.items():
        if kind.urgency in SEVERITY:
            camel_name = "".join(part.capitalize() for part in name.split("_"))
            alerts.append(
                {
                    "alert": f"Keeper{camel_name}",
                    "expr": f'keeper_trouble{{kind="{name}"}} > 0',
                    "for": "0s",
                    "labels": {"severity": SEVERITY[kind.urgency]},
                    "annotations": {
                        "summary": kind.title,
                        "description": "{{ $labels.instance }} {{ $labels.about }}. "
                        f"{kind.advice} The keeper's dashboard shows the cause.",
                    },
                }
            )
    return {"groups": [{"name": "keeper", "rules": alerts}]}


def dashboard() -> dict[str, Any]:
    """Return Grafana's dashboard."""
    panels: list[dict[str, Any]] = []
    x = y = 0
    for number, (title, unit, width, query, legend) in enumerate(PANELS, 1):
        if x + width > 24:
            x, y = 0, y + 8
        panels.append(
            {
                "id": number,
                "title": title,
                "type": "timeseries",
                "gridPos": {"x": x, "y": y, "w": width, "h": 8},
                "datasource": {"type": "prometheus", "uid": "prometheus"},
                "fieldConfig": {"defaults": {"unit": unit, "min": 0}, "overrides": []},
                "targets": [{"refId": "A", "expr": query, "legendFormat": legend}],
            }
        )
        x += width
    return {
        "uid": "flowkeeper",
        "title": "Flowkeeper",
        "schemaVersion": 39,
        "refresh": "10s",
        "time": {"from": "now-6h", "to": "now"},
        "panels": panels,
    }
