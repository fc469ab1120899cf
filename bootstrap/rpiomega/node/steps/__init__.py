"""The steps that a job can run on a board. Each file has a step's arguments, logic and result; see `step.Step`."""
