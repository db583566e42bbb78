"""The schema registry of a broker: its topic, and the operations on it."""
