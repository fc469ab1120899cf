"""Deploys the Swarm services of stacks, and connects them to the ingress."""
