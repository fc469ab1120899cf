"""Starts, stops, releases and inspects an app on its node."""
