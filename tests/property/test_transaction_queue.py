"""Pipelined requests of one transactional id take effect in the order in which they arrived.

However EndTxn decisions and marker writes interleave, each transaction contains exactly the partitions that were added
between two EndTxn requests.
"""

from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.transaction.requests import EndRequest
from tests.support.transaction_runtime import BILLS, ID, ORDERS, TransactionRuntime

ADD_ORDERS, ADD_BILLS, COMMIT = "add orders", "add bills", "commit"
BROKER_STEPS = ["decide an end", "end atomically", "write markers"]
STEPS = st.lists(st.sampled_from([ADD_ORDERS, ADD_BILLS, COMMIT, *BROKER_STEPS]), max_size=40)
PARTITIONS = {ADD_ORDERS: ORDERS, ADD_BILLS: BILLS}


class Told:
    """A waiter that records the error code of each response."""

    def __init__(self, then=None):
        self.errors = []
        self._then = then

    def respond(self, outcome):
        self.errors.append(outcome.error_code)
        if self._then is not None and outcome.error_code is ErrorCode.NONE:
            self._then()

    def fail(self, error_code):
        self.errors.append(error_code)


class Pipeline:
    """A client that never waits for responses, and the part of the runtime that executes its requests."""

    def __init__(self):
        self.runtime = TransactionRuntime()
        self.producer_id, self.epoch = self.runtime.producer()
        self.told = []
        self.expected = []
        """EndTxn requests that are ready to be decided."""
        self.ended = []

    def add(self, partition):
        self.told.append(self.runtime.add((self.producer_id, self.epoch), partition, transaction_version=1))

    def commit(self):
        shard, now_ms = self.runtime.shard, self.runtime.now_ms
        waiter = Told()
        self.told.append(waiter)
        request = EndRequest(
            transactional_id=ID,
            producer_id=self.producer_id,
            producer_epoch=self.epoch,
            is_commit=True,
            transaction_version=1,
        )
        if ID in shard.ids_with_deferred_requests:
            go_on = Told(lambda: self.expected.append((request, waiter)))
            self.runtime.carry_out(shard.queue_end(request, go_on, now_ms=now_ms))
        else:
            shard.expect_end(ID)
            self.expected.append((request, waiter))

    def decide_an_end(self, append_markers=None):
        if self.expected:
            request, waiter = self.expected.pop(0)
            decision = self.runtime.shard.end(
                [(request, waiter)], append_markers=append_markers, now_ms=self.runtime.now_ms
            )
            self.runtime.carry_out(decision)

    def append_markers(self, effect):
        self.ended.append(set(effect.partitions))
        return True

    def write_markers(self):
        self.ended += [set(effect.partitions) for effect in self.runtime.write_markers()]

    def finish(self):
        while self.expected or self.runtime.effects:
            self.decide_an_end()
            self.write_markers()


def transactions_of(steps):
    """Return the partitions of each ended transaction, and those of the open transaction or None."""
    ended, open_now = [], None
    for step in steps:
        if step in PARTITIONS:
            open_now = (open_now or set()) | {PARTITIONS[step]}
        elif step == COMMIT and open_now is not None:
            ended.append(open_now)
            open_now = None
    return ended, open_now


@given(STEPS)
def test_pipelined_requests_apply_in_order_and_get_one_response_each(steps):
    pipeline = Pipeline()
    for step in steps:
        if step in PARTITIONS:
            pipeline.add(PARTITIONS[step])
        else:
            {
                COMMIT: pipeline.commit,
                "decide an end": pipeline.decide_an_end,
                "end atomically": lambda: pipeline.decide_an_end(pipeline.append_markers),
                "write markers": pipeline.write_markers,
            }[step]()
    pipeline.finish()

    ended, open_now = transactions_of(steps)
    assert pipeline.ended == ended
    entry = pipeline.runtime.entry()
    assert (set(entry.partitions) if entry.state.is_open else None) == open_now
    assert ID not in pipeline.runtime.shard.ids_with_deferred_requests
    for waiter in pipeline.told:
        assert waiter.is_done if hasattr(waiter, "is_done") else len(waiter.errors) == 1
