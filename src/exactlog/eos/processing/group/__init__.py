"""A worker's clients, and its membership in the group."""
