"""File system access: the port, atomic writes, directory locks and background I/O."""

import sys

from exactlog.core.model.errors import UnsupportedError

# Every use of a data directory imports this package first, so this error replaces a failing `import fcntl`.
if sys.platform == "win32":
    raise UnsupportedError("exactlog does not run on Windows; run it in WSL (Windows Subsystem for Linux)")
