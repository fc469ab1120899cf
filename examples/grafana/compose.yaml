# Grafana, with the cluster's Prometheus as its data source, and a dashboard. Needs `monitoring` and `ingress`.
#
#   cp examples/grafana/.env.example examples/grafana/.env    # and set the password
#   rpiomega deploy examples/grafana/compose.yaml --node rpiomega-master    # the node that has the monitoring
#
# Then log in as admin at https://grafana.local.
services:
  app:
    image: grafana/grafana:12.2.0
    environment:
      GF_SERVER_ROOT_URL: ${RPIOMEGA_URL}
      GF_SECURITY_ADMIN_PASSWORD__FILE: /run/secrets/admin_password
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/cluster.json
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_ANALYTICS_CHECK_FOR_UPDATES: "false"
    secrets: [admin_password]
    volumes:
      - ./datasource.yaml:/etc/grafana/provisioning/datasources/rpiomega.yaml:ro
      - ./dashboards.yaml:/etc/grafana/provisioning/dashboards/rpiomega.yaml:ro
      - ./cluster.json:/etc/grafana/dashboards/cluster.json:ro
      - data:/var/lib/grafana
    healthcheck:
      test: [CMD, wget, -q, --spider, "http://127.0.0.1:3000/api/health"]
      start_period: 10m    # the first start creates the database, which is slow on an SD card
    restart: unless-stopped
    x-ingress: {name: grafana, port: 3000}

  # Prometheus listens only on its node's loopback interface, and on a UNIX socket. This service passes the socket to the
  # app's own network. Give it no `ports` and no `x-ingress`: Prometheus has no login.
  prometheus:
    image: alpine/socat:1.8.0.3
    entrypoint: [socat]
    command: ["TCP-LISTEN:9090,fork,reuseaddr", "UNIX-CONNECT:/run/rpiomega-prometheus/api.sock"]
    volumes: ["/run/rpiomega-prometheus:/run/rpiomega-prometheus:ro"]
    read_only: true
    cap_drop: [ALL]
    restart: unless-stopped

volumes:
  data:

secrets:
  admin_password:
    environment: ADMIN_PASSWORD
