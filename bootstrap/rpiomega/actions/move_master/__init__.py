"""`rpiomega move-master`: another node of the cluster becomes the Salt master, with the same key and secrets."""
