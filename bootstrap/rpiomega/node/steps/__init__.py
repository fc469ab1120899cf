"""The steps, and the listed functions that only the agent runs: one module for each topic."""
