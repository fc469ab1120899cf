"""What makes a board a node: the steps before Salt, and the installation of Salt, the formula and Docker."""
