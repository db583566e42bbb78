"""Keys and values that name a schema of a registry, as columns."""
