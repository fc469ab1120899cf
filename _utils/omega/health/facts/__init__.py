"""The facts that `status` and `doctor` gather on a node. The workstation evaluates them."""
