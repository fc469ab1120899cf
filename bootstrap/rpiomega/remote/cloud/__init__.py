"""Cloud instances: one driver for each provider. A provider's SDK is imported only when its driver is loaded."""
