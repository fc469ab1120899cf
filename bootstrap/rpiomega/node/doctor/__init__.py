"""Gathers the facts for `rpiomega doctor` on a board. The workstation evaluates them."""
