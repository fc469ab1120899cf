"""The workstation's part of backups: bucket and keys, recovery kit, master archive, backup runs and restores."""
