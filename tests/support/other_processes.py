"""Check a data directory from another process."""

import subprocess
import sys


def opens_elsewhere(path):
    """Return whether another process can open the partition for writing."""
    code = "import sys; from exactlog.log import open_partition; open_partition(sys.argv[1]).close()"
    return subprocess.run([sys.executable, "-c", code, str(path)], capture_output=True, check=False).returncode == 0
