"""An in-memory file system that injects I/O errors and power cuts."""
