"""Write transactional batches and markers directly into a partition's log, without a coordinator."""

import asyncio

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.record.batch_format import decode_header
from exactlog.core.record.control_record_format import TransactionMarker
from exactlog.storage.partition.partition_log import AppendRejected
from tests.support.partitions import FIRST_MS, batch_of


class TransactionalWriter:
    """Writes to a partition of a `DataDirectory`, and tracks each producer's next sequence."""

    def __init__(self, disk, partition):
        self.disk = disk
        self.partition = partition
        self._sequences = {}

    def write(self, producer_id, *values, timestamp_ms=FIRST_MS, is_transactional=True, **fields):
        """Append a transactional batch, starting a transaction if needed. The next group commit stores it."""
        sequence = self._sequences.get(producer_id, 0)
        self._sequences[producer_id] = sequence + len(values)
        batch = batch_of(
            *values,
            timestamp_ms=timestamp_ms,
            producer_id=producer_id,
            producer_epoch=0,
            base_sequence=sequence,
            is_transactional=is_transactional,
            **fields,
        )
        return self._check(
            self.partition.append(
                decode_header(batch), memoryview(batch), now_ms=self.disk.clock.now_ms(), is_verified=True
            )
        )

    def end(self, producer_id, *, is_commit, coordinator_epoch=0):
        """Append the marker that ends a producer's transaction. The next group commit stores it."""
        return self._check(
            self.partition.append_marker(
                TransactionMarker(is_commit=is_commit, coordinator_epoch=coordinator_epoch),
                producer_id=producer_id,
                producer_epoch=0,
                transaction_version=0,
                now_ms=self.disk.clock.now_ms(),
            )
        )

    def commit(self, producer_id):
        """Append a commit marker."""
        return self.end(producer_id, is_commit=True)

    def abort(self, producer_id):
        """Append an abort marker."""
        return self.end(producer_id, is_commit=False)

    def plain(self, *values, **fields):
        """Append a non-transactional batch."""
        batch = batch_of(*values, **fields)
        return self._check(
            self.partition.append(decode_header(batch), memoryview(batch), now_ms=self.disk.clock.now_ms())
        )

    def in_a_round(self, append, *args, **fields):
        """Call one of the append methods in its own group commit and version, and return the offset."""
        offset = append(*args, **fields)
        self.disk.run_round()
        return offset

    def _check(self, outcome):
        assert not isinstance(outcome, AppendRejected), outcome
        told = []
        self.partition.when_committed(told.append)
        assert told in ([], [ErrorCode.NONE])
        return outcome.base_offset


class BrokerWriter:
    """Like `TransactionalWriter`, for a running test broker. Each append returns once its version is published."""

    def __init__(self, broker, topic, *, partition=0):
        self._broker = broker
        self._topic = topic
        self._index = partition
        self._sequences = {}

    def write(self, producer_id, *values, timestamp_ms=None, is_transactional=True, epoch=0, **fields):
        """Append a transactional batch, starting a transaction if needed, and return its offset."""
        sequence = self._sequences.get((producer_id, epoch), 0)
        self._sequences[producer_id, epoch] = sequence + len(values)
        return self.append(
            batch_of(
                *values,
                timestamp_ms=self._time_of(timestamp_ms),
                producer_id=producer_id,
                producer_epoch=epoch,
                base_sequence=sequence,
                is_transactional=is_transactional,
                **fields,
            )
        )

    def plain(self, *values, timestamp_ms=None, **fields):
        """Append a non-transactional batch, and return its offset."""
        return self.append(batch_of(*values, timestamp_ms=self._time_of(timestamp_ms), **fields))

    def append(self, batch):
        """Append any batch, and return its offset."""
        return self._carry_out(
            lambda partition, now_ms: partition.append(
                decode_header(batch), memoryview(batch), now_ms=now_ms, is_verified=True
            )
        )

    def end(self, producer_id, *, is_commit, epoch=0, coordinator_epoch=0):
        """Append the marker that ends a producer's transaction, and return its offset."""
        return self._carry_out(
            lambda partition, now_ms: partition.append_marker(
                TransactionMarker(is_commit=is_commit, coordinator_epoch=coordinator_epoch),
                producer_id=producer_id,
                producer_epoch=epoch,
                transaction_version=0,
                now_ms=now_ms,
            )
        )

    def commit(self, producer_id, **fields):
        """Append a commit marker, and return its offset."""
        return self.end(producer_id, is_commit=True, **fields)

    def abort(self, producer_id, **fields):
        """Append an abort marker, and return its offset."""
        return self.end(producer_id, is_commit=False, **fields)

    def _time_of(self, timestamp_ms):
        """Default to the broker's time, because a marker much newer than its records would roll the segment."""
        return self._broker.clock.now_ms() if timestamp_ms is None else timestamp_ms

    def _carry_out(self, append):
        async def work():
            services = self._broker._running_node().services
            await services.topics.open(self._topic, self._index)
            partition = services.topics.partition(self._topic, self._index)
            outcome = append(partition, services.clock.now_ms())
            assert not isinstance(outcome, AppendRejected), outcome
            committed = asyncio.get_running_loop().create_future()
            partition.when_committed(committed.set_result)
            assert await committed is ErrorCode.NONE
            await services.scheduler.flush()
            return outcome.base_offset

        return self._broker._call(work)
