"""The errors of the table API. Conflicts and other outcomes of an append are returned, not raised."""

from exactlog.core.model.arguments import ArgumentChecks
from exactlog.core.model.errors import ExactlogError


class InvalidArgumentError(ExactlogError, ValueError):
    """An argument is invalid. Nothing was written, and retrying the same call will fail again."""

    code = "invalid-argument"


class ReadOnlyError(ExactlogError):
    """A write was attempted on a partition that was opened read-only."""

    code = "read-only"


class PartitionClosedError(ExactlogError):
    """A partition was used after it was closed, or a writable one was used in a forked child."""

    code = "partition-closed"


class PartitionStoppedError(ExactlogError):
    """The partition or its whole data directory has stopped, because the state on disk is unknown.

    Every later call raises this error with the original reason. Close and reopen the partition to run recovery.
    """

    code = "partition-stopped"


class TransactionEndedError(ExactlogError):
    """A transaction was used after it was committed or aborted."""

    code = "transaction-ended"


CHECKS = ArgumentChecks(InvalidArgumentError, InvalidArgumentError)
