"""
What `deploy`, `update`, `move`, `rm` and `restore app` do.

Each module has the facts of its command, a pure function that turns them into a `base.Plan`, and its operations.
`--dry-run` prints the plan, a question asks about it, and `Plan.run` executes it or rolls it back.
"""
