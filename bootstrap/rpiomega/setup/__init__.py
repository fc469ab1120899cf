"""Turns blank boards into nodes, and applies the site file to them."""
