"""What a job can do on the board, one file for each concern; `table` has all steps by name."""
