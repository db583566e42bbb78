"""The temporary directory into which `verify` and a topic's restore download a cut."""

import errno
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_ADVICE: Final = "pass a writable directory with room for the restored copy as --work-dir (work_dir in Python)"


@contextmanager
def work_directory(parent: str | os.PathLike[str] | None, *, prefix: str) -> Iterator[str]:
    """Create a directory in `parent`, or in the system's temporary directory, and delete it afterwards.

    Raises:
        OSError: it cannot be created, or it ran out of space. The message names the option that selects another.
    """
    try:
        temporary = tempfile.TemporaryDirectory(prefix=prefix, dir=parent)
    except OSError as error:
        raise _with_advice(error, f"cannot create a directory in {parent or 'the temporary directory'}") from error
    with temporary as directory:
        try:
            yield directory
        except OSError as error:
            if error.errno not in {errno.ENOSPC, errno.EDQUOT}:
                raise
            raise _with_advice(error, f"cannot restore into {directory}") from error


def _with_advice(error: OSError, failure: str) -> OSError:
    return OSError(error.errno, f"{failure}: {error.strerror}; {_ADVICE}")
