"""Records what a library reported for each write, and compares that with what is stored."""

from collections import Counter
from contextlib import contextmanager

from exactlog.client import EARLIEST, LATEST, IsolationLevel, TopicPartition
from exactlog.core.model.errors import ExactlogError


class WriteLedger:
    """Each write has a unique value. An error means "not written" unless its code is `outcome-unknown`."""

    def __init__(self):
        self.acknowledged = []
        self.rejected = {}
        self.unknown = {}

    @contextmanager
    def writing(self, *values):
        """Record the outcome of the block for these values."""
        try:
            yield
        except ExactlogError as error:
            (self.unknown if error.code == "outcome-unknown" else self.rejected).update(dict.fromkeys(values, error))
        else:
            self.acknowledged += values

    def check(self, stored):
        """Assert that acknowledged values are stored once and in order, rejected ones never, others at most once."""
        assert [value for value, count in Counter(stored).items() if count > 1] == []
        assert {value: self.rejected[value] for value in stored if value in self.rejected} == {}
        assert [value for value in stored if value not in self.unknown] == self.acknowledged


async def committed_values(client, topic):
    """Return the committed values of a topic, partition by partition, once its open transactions have ended."""
    partitions = [TopicPartition(topic, index) for index in range(await client.partition_count(topic))]
    values = []
    for partition in partitions:
        start, end = [(await client.list_offsets({partition: at}))[partition].offset for at in (EARLIEST, LATEST)]
        records = client.consume({partition: start}, ends={partition: end}, isolation=IsolationLevel.READ_COMMITTED)
        values += [consumed.record.value async for consumed in records]
    return values
