"""Run checks in another process."""

import os
import signal
import subprocess
import sys


def opens_elsewhere(path):
    """Return whether another process can open the partition for writing."""
    code = "import sys; from exactlog.log import open_partition; open_partition(sys.argv[1]).close()"
    return subprocess.run([sys.executable, "-c", code, str(path)], capture_output=True, check=False).returncode == 0


def in_a_fork(attempt):
    """Run `attempt` in a forked child, and return the name of its exception or "". A child that hangs is killed."""
    receiver, sender = os.pipe()
    child = os.fork()
    if child == 0:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(120)
        try:
            attempt()
        except BaseException as error:  # noqa: BLE001  the parent receives its name
            os.write(sender, type(error).__name__.encode())
        os._exit(0)
    os.close(sender)
    with os.fdopen(receiver) as told:
        name = told.read()
    assert os.waitpid(child, 0)[1] == 0, "the fork was killed"
    return name
