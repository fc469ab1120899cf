"""The cluster view and findings of `status` as a web page: for `rpiomega dashboard`, and at https://CLUSTER.local."""
