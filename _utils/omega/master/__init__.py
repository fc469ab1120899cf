"""What the Salt master runs without a workstation: plans, nightly updates, upgrades, and the repair of the cluster."""
