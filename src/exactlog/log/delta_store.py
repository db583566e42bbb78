"""A `Store`-style interface to a partition: begin a transaction, then commit or abort it."""

from collections.abc import Iterable
from types import TracebackType
from typing import Self, Unpack

from exactlog.core.deltalog.table_state import TableSnapshot
from exactlog.log.errors import InvalidArgumentError
from exactlog.log.new_records import RecordLike
from exactlog.log.partition import AppendOptions, Partition, Transaction
from exactlog.log.table_writer import Outcome


class DeltaStore:
    """A thin wrapper around `Partition`, with the same behaviour and errors.

    Leaving its context closes the partition.
    """

    def __init__(self, partition: Partition) -> None:
        self.partition = partition

    def current_version(self) -> int:
        """Return the newest delta version."""
        return self.partition.current_version()

    def begin_transaction(self, records: Iterable[RecordLike] = ()) -> Transaction:
        """Begin a transaction with these records. Its `append` adds more. They are invisible until it commits."""
        return self.partition.append_transactional(records)

    def commit(self, transaction: Transaction, **options: Unpack[AppendOptions]) -> Outcome:
        """Commit the transaction as the next version if its conditions hold. See `Transaction.commit`."""
        self._check_own(transaction)
        return transaction.commit(**options)

    def abort(self, transaction: Transaction) -> None:
        """Discard the transaction. See `Transaction.abort`."""
        self._check_own(transaction)
        transaction.abort()

    def load_state(self) -> TableSnapshot:
        """Return a snapshot of the table at its newest version."""
        return self.partition.load_state()

    def maybe_checkpoint(self) -> bool:
        """Write a checkpoint if one is overdue, and return whether one was written."""
        return self.partition.maybe_checkpoint()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.partition.close()

    def _check_own(self, transaction: object) -> None:
        if not isinstance(transaction, Transaction):
            raise InvalidArgumentError(
                f"expected a transaction from begin_transaction, not {type(transaction).__name__}"
            )
        if transaction.partition is not self.partition:
            raise InvalidArgumentError("the transaction belongs to another partition")
