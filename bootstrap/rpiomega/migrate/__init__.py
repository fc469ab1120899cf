"""`rpiomega import` and `export`. `importing` has the order of an import, and `omega.plans.importing` its handover."""
