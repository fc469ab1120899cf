"""Copies the directories of an app between two nodes with rsync, through the workstation or the master."""
