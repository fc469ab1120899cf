"""Stand-ins for the APIs of the cloud providers, and the machines behind them. No real account is ever reached."""
