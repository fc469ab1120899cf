"""An app's data on its node: its storage, its checkpoints and what `rpiomega kept` lists, and copies while it runs."""
