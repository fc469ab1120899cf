"""`rpiomega doctor`: evaluate the facts that `omega.health.facts` gathers on each board."""
