"""The schema registry: its state and stored records, and how keys and values name their schemas."""
