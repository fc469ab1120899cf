"""Runs plans on the Salt master, without a workstation: for Salt's functions and the unattended updates."""
