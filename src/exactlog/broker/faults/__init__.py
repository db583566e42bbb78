"""Response faults that tests inject: errors, delays and dropped responses."""
