"""Separates the disk's errors from the exceptions of an application's signal handlers.

The table API runs the storage code in its caller's thread. There, the usual handler of SIGALRM raises `TimeoutError`,
which is an `OSError`, just after a system call has succeeded. Code that took it for that call's failure would undo a
published write, or report an intact file as corrupt.
"""


def raise_if_interrupt(error: BaseException) -> None:
    """Raise a caught error again if no system call has caused it. A system call's error has an `errno`."""
    if isinstance(error, TimeoutError | InterruptedError) and error.errno is None:
        raise error
