"""The backup repositories: restic, its snapshots and manifests, and the targets. Standard library only."""
