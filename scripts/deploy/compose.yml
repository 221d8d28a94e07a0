# A keeper with Prometheus and Grafana. From the root of the source:
#   keeper init ./home …                       # as in docs/how-to/run-as-a-service.md; the password into ./home/password
#   docker compose -f scripts/deploy/compose.yml up -d
# Pages: keeper http://127.0.0.1:9640/   Grafana http://127.0.0.1:3000/
# In keeper.toml: [p2p] listen = "/ip4/0.0.0.0/tcp/4001", [http] host = "0.0.0.0"; only the ports below are open.
name: flowkeeper
services:
  keeper:
    build: { context: ../.., dockerfile: scripts/deploy/Dockerfile }
    image: flowkeeper
    user: "${KEEPER_UID:-10001}"
    restart: unless-stopped
    stop_grace_period: 30s
    read_only: true
    tmpfs: [/tmp]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    volumes: ["${KEEPER_HOME:-../../home}:/keeper"]
    ports: ["4001:4001", "127.0.0.1:9640:9640"]
    logging: { driver: json-file, options: { max-size: 50m, max-file: "5" } }
  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    logging: { driver: json-file, options: { max-size: 10m, max-file: "3" } }
  grafana:
    image: grafana/grafana:12.1.0
    restart: unless-stopped
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./grafana.yml:/etc/grafana/provisioning/datasources/flowkeeper.yml:ro
      - ./dashboards.yml:/etc/grafana/provisioning/dashboards/flowkeeper.yml:ro
      - ./dashboard.json:/var/lib/grafana/dashboards/flowkeeper.json:ro
      - grafana:/var/lib/grafana
    logging: { driver: json-file, options: { max-size: 10m, max-file: "3" } }
volumes: { prometheus: {}, grafana: {} }
