"""Salt's installation, configuration and keys."""
