"""Virtual Pis: one container per board, each with its own systemd, sshd and NetworkManager."""
