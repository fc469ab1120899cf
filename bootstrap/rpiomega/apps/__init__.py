"""The workstation's commands for apps and stacks: they read projects, ask, and print."""
