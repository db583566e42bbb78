"""The rules and data model behind `exactlog.testing.check`."""
