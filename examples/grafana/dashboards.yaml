# https://grafana.com/docs/grafana/latest/administration/provisioning/#dashboards
apiVersion: 1
providers:
  - name: rpiomega
    type: file
    options: {path: /etc/grafana/dashboards}
