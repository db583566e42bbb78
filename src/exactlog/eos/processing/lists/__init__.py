"""The length of a batch handler's next list."""
