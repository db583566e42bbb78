"""The calls of the handler, and their output or failure."""
