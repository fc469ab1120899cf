"""The formula's revisions on the master, and its code on the nodes."""
