"""Lets the caller of a plain `df.write` keep it from committing, although the commit runs in another process.

Spark runs the commit after the last task, outside any job, so neither Ctrl-C nor a job's cancellation reaches it. The
caller therefore creates a folder with one file, whose name is the state of the write:

    pending ──► committing ──► committed, failed or unknown

The caller withdraws the permit by deleting `pending`, and the commit uses it by renaming that file. Only one of the two
can succeed. So either the write never commits, or the caller knows that it must wait for the outcome. Spark deletes the
folder when its application ends, which withdraws the permit too.
"""

import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, Literal, Self

from msgspec import Struct

from exactlog.core.model.errors import ExactlogError, OutcomeUnknownError
from exactlog.pipeline.errors import SparkFailedError

PERMIT_OPTION: Final = "exactlog.permit"
"""The write option that holds the folder. Only `spark/interrupted_writes.py` sets it."""

type Outcome = Literal["committed", "failed", "unknown"]
_OUTCOMES: Final[tuple[Outcome, ...]] = ("committed", "failed", "unknown")
_POLL_S: Final = 0.05


class CommitPermit(Struct, frozen=True):
    """The permit of one write. Its folder is on the driver's machine, where Spark also runs the commit."""

    folder: str

    @classmethod
    def create(cls, parent: str) -> Self:
        Path(parent).mkdir(parents=True, exist_ok=True)  # A cleaner of /tmp deletes it under a session that rests.
        permit = cls(tempfile.mkdtemp(prefix=".exactlog-permit-", dir=parent))
        permit._file("pending").touch()
        return permit

    def withdraw(self) -> None:
        """Prevent the commit, unless it has begun."""
        self._file("pending").unlink(missing_ok=True)

    def outcome(self, *, timeout_s: float) -> Outcome | None:
        """Withdraw the permit, and wait for a commit that has already begun. Return None if none has."""
        self.withdraw()
        deadline = time.monotonic() + timeout_s
        while self._file("committing").exists():
            if time.monotonic() >= deadline:
                return "unknown"
            time.sleep(_POLL_S)
        return next((each for each in _OUTCOMES if self._file(each).exists()), None)

    def discard(self) -> None:
        shutil.rmtree(self.folder, ignore_errors=True)

    def check(self) -> None:
        """Raise `SparkFailedError` if the permit was withdrawn."""
        if not self._file("pending").exists():
            raise _cancelled()

    @contextmanager
    def used(self) -> Iterator[None]:
        """Surround the commit, and store its outcome. Raises `SparkFailedError` if the permit was withdrawn."""
        try:
            committing = self._file("pending").rename(self._file("committing"))
        except FileNotFoundError:
            raise _cancelled() from None
        outcome: Outcome = "unknown"
        try:
            yield
            outcome = "committed"
        except ExactlogError as error:
            outcome = "unknown" if isinstance(error, OutcomeUnknownError) else "failed"
            raise
        finally:
            with suppress(FileNotFoundError):  # The caller has stopped waiting.
                committing.rename(self._file(outcome))

    def _file(self, state: str) -> Path:
        return Path(self.folder, f"write-{state}")


def _cancelled() -> SparkFailedError:
    return SparkFailedError("the write was cancelled, and has committed no row", hint="Run it again to write the rows.")
