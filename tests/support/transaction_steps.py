"""High-level transaction steps in both protocol versions, for tests that check only the results."""

from contextlib import contextmanager

from exactlog.broker.coordinator.transaction_fault_points import END_AFTER_PREPARE
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.record.batch_format import iter_headers
from exactlog.core.record.record_format import decode_records
from tests.support.isolated_reader import COMMITTED, read_on, values
from tests.support.raw_transactions import (
    COMMIT,
    WITH_IMPLICIT_ADD,
    WITHOUT_IMPLICIT_ADD,
    TransactionalProducer,
    describe,
)
from tests.support.waiting import wait_until

NONE = ErrorCode.NONE
ENDED = {"CompleteCommit", "CompleteAbort"}
COMES_BACK_TO = {ErrorCode.CONCURRENT_TRANSACTIONS, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS}
"""The errors after which InitProducerId is retried."""


def open_producer(raw, transactional_id, *, version=5, **settings):
    """Return an initialized producer, waiting until any transaction of the id's previous owner has ended."""
    producer = TransactionalProducer(raw, transactional_id, **settings)
    while (error := producer.init(version=version)) is not NONE:
        assert error in COMES_BACK_TO
    return producer


def state_of(raw, transactional_id):
    """Return the name of the committed transaction state."""
    return describe(raw, transactional_id).transaction_state


def settle(raw, transactional_id):
    """Wait until a transactional id has no markers pending, and return its state."""
    return wait_until(
        lambda: state_of(raw, transactional_id), accept=lambda state: state not in {"PrepareCommit", "PrepareAbort"}
    )


class Flow:
    """How a producer writes and ends transactions in one version of the protocol.

    Attributes:
        version: 1 adds partitions explicitly. 2 (KIP-890) adds them implicitly and bumps the epoch per transaction.
        produce_version, end_version: the API versions of Produce and EndTxn.
    """

    def __init__(self, version):
        self.version = version
        self.produce_version = WITH_IMPLICIT_ADD if version > 1 else WITHOUT_IMPLICIT_ADD
        self.end_version = 5 if version > 1 else 4

    def __repr__(self):
        return f"TV{self.version}"

    def write(self, producer, *writes):
        """Write (topic, index, values...) in a transaction, starting one if needed. Return each error code."""
        if self.version == 1:
            added = producer.add(*[(topic, index) for topic, index, *_ in writes])
            if set(added) != {NONE}:
                return added
        return producer.produce(*writes, version=self.produce_version)

    def move(self, producer, group_id, topic, offset, **place):
        """Commit an offset in the transaction, and return the error code."""
        if self.version > 1:
            return producer.commit_offsets(group_id, topic, offset, **place)
        added = producer.add_offsets(group_id)
        return added if added is not NONE else producer.commit_offsets(group_id, topic, offset, version=3, **place)

    def end(self, producer, outcome=COMMIT):
        """Commit or abort without waiting for the markers, and return the error code."""
        return producer.end(outcome, version=self.end_version)

    def finish(self, producer, outcome=COMMIT):
        """Commit or abort, and wait until consumers can see the outcome."""
        assert self.end(producer, outcome) is NONE
        assert settle(producer.raw, producer.transactional_id) in ENDED


FLOWS = (Flow(1), Flow(2))


def visible(raw, topic, partition=0):
    """Return the values that a read_committed consumer sees."""
    return values(read_on(raw, topic, partition=partition))


def all_batches(raw, topic, partition=0, *, offset=0):
    """Return (header, records) for every batch from an offset on, including markers."""
    found = []
    while len(data := raw.fetch(topic, offset, partition=partition).records):
        for position, header in iter_headers(data):
            found.append((header, list(decode_records(data, position, header=header))))
        offset = found[-1][0].next_offset
    return found


def ends(raw, topic, partition=0):
    """Return (last stable offset, high watermark)."""
    listed = [raw.list_offset(topic, -1, partition=partition, isolation_level=level) for level in (COMMITTED, 0)]
    assert [found.error_code for found in listed] == [0, 0]
    return tuple(found.offset for found in listed)


@contextmanager
def no_markers():
    """Block marker writes within the block, so that ended transactions stay in a prepare state.

    After the block, the broker retries the markers within about a second.
    """

    def reject():
        END_AFTER_PREPARE.arm(reject)
        raise OSError("no markers for now")

    END_AFTER_PREPARE.arm(reject)
    try:
        yield
    finally:
        END_AFTER_PREPARE.disarm()
