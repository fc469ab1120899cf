"""The daemons that probe a node and collect its metrics, and the queries of Prometheus and Alertmanager."""
