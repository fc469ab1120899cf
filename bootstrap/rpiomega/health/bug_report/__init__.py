"""`rpiomega doctor --report`: one text file for a public bug report.

The report has only known fields, which `run`, `history` and `nodes` select. It copies no free text: of an error
message, it has only what `phrases` recognizes.
"""
