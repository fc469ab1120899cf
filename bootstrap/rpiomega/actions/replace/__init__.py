"""`rpiomega replace`: puts a blank board in the place of a dead one, with one command for all steps."""
