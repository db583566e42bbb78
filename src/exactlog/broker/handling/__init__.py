"""Logic that several API handlers share."""
