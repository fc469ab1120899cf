"""`rpiomega dashboard`: the cluster view and findings of `status`, with history from Prometheus, as a web page."""
