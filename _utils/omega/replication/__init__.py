"""The daemon and the fence of replicated apps."""
