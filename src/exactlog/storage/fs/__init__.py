"""File system access: the port, atomic writes, directory locks and background I/O."""
