"""The order in which a processor with several topics handles its records."""
