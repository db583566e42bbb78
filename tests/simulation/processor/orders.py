"""Writes the input of a seed, and reads how far the group has committed it."""

import asyncio
import json
import time
from random import Random

from exactlog.broker.faults.response_faults import EXEMPT_CLIENT_ID
from exactlog.client import ClientSettings, NewRecord, connect
from tests.simulation.processor.model import Order
from tests.simulation.processor.plan import GROUP, RETURNS

_BEHAVIORS = {"good": 40, "poison": 3, "flaky": 1, "outage": 1}
_SKEWS_MS = {0: 8, 45 * 60_000: 1, -45 * 60_000: 1}
_SERIAL_WAITS_S = {0: 30, 0.03: 3, 0.15: 1}
_CONCURRENT_WAITS_S = {0: 12, 0.005: 12, 0.03: 10, 0.2: 4, 1.5: 1}


class Orders:
    """The input topics.

    Attributes:
        topics: the number of partitions of each topic.
        placed: the topic, partition and offset of each order, by its number.
        poison: the numbers of the orders that may become letters.
        retried: the numbers of the orders that may wait in a retry topic, where later ones overtake them.
        early: the numbers of the orders whose timestamp is in the future.
        earlier_life_ms: the time up to which retries are from before the group was deleted.
    """

    def __init__(self, plan, shared, broker):
        self.topics = {}
        self.placed = []
        self.poison = set()
        self.retried = set()
        self.early = set()
        self.earlier_life_ms = 0
        self._plan = plan
        self._shared = shared
        self._broker = broker
        self._random = Random(f"orders {plan.seed}")
        self._last_of_key = {}
        self._loop = asyncio.new_event_loop()
        self._client = None

    def add_topic(self, name, partitions):
        self._request(lambda client: client.create_topic(name, partitions=partitions))
        self.topics[name] = partitions

    def add_partition(self, topic):
        self.topics[topic] += 1
        self._request(lambda client: client.create_partitions(topic, self.topics[topic]))

    def place(self):
        """Write a few orders to most partitions."""
        counts = [0, 2, 4, 9] if self._plan.kind == "concurrent" else [0, 1, 3, 5]
        self._request(lambda client: self._write(client, counts))

    def place_one_in_each_partition(self):
        self._request(lambda client: self._write(client, [1]))

    def committed_offsets(self):
        offsets = self._request(lambda client: client.list_committed_offsets(GROUP))
        return {tuple(partition): committed.offset for partition, committed in offsets.items()}

    def group(self):
        return self._request(lambda client: client.describe_group(GROUP))

    def retry_topics(self):
        """Return the retry topics that exist. That of an added step appears with its first deploy."""
        existing = {each.name for each in self._request(lambda client: client.list_topics())}
        topics = self._plan.retry_topics
        return [each for step, each in enumerate(topics) if step < len(self._plan.steps_s) or each in existing]

    def retries(self, topic):
        """Return the records of a retry topic that were written since the group's last start."""
        records = self._broker.records(topic) if topic in self.retry_topics() else []
        return [each for each in records if each.timestamp_ms > self.earlier_life_ms]

    def delete_group(self, outputs):
        """Delete the group and its output, as a user does before a rebuild."""
        self._request(lambda client: client.delete_group(GROUP))
        for topic in outputs:
            self._request(lambda client, topic=topic: client.delete_topic(topic))
        self.earlier_life_ms = time.time() * 1000

    def are_consumed(self):
        """Return whether the group has committed every record, including redriven ones, and no transaction is open."""
        topics = [*self.topics, *self._plan.delays_s, *self.retry_topics()]
        try:
            self._broker.wait_until_consumed(GROUP, topics, timeout_s=0)
        except TimeoutError:
            return False
        return True

    def disconnect(self):
        """Close the client. The next request opens another one."""
        self._request(lambda client: client.close())
        self._client = None

    async def _write(self, client, counts):
        for topic, partitions in self.topics.items():
            for partition in range(partitions):
                numbers = range(len(self.placed), len(self.placed) + self._random.choice(counts))
                if records := [self._record(number, f"{topic}/{partition}") for number in numbers]:
                    written = await client.produce(topic, records, partition=partition)
                    self.placed += [(topic, partition, each.offset) for each in written]
                    if topic == RETURNS:  # a release without this topic makes no timeout wait for it
                        self._shared.decided[numbers.start : numbers.stop] = [True] * len(numbers)
                    self._shared.placed_at[numbers.start : numbers.stop] = [time.time()] * len(numbers)

    def _record(self, number, key_prefix):
        is_concurrent = self._plan.kind == "concurrent"
        key = f"{key_prefix}/{self._random.randrange(4 if is_concurrent else 2)}".encode()
        if is_concurrent and self._random.random() < 0.15:
            key = None
        flaky_share = 0.3 if self._plan.has_deploys or self._plan.starts_again else 0.1
        behavior = "good" if self._plan.kind == "blocks" else self._choose(_BEHAVIORS)
        if behavior == "good" and self._plan.retry_topics and self._random.random() < flaky_share:
            behavior = "flaky"
        wait_s = self._choose(_CONCURRENT_WAITS_S if is_concurrent else _SERIAL_WAITS_S)
        order = Order(number, self._last_of_key.get(key), behavior, wait_s)
        if behavior == "poison":
            self.poison.add(number)
        if behavior in {"poison", "flaky"} and self._plan.retry_topics:
            self.retried.add(number)
        if key is not None:
            self._last_of_key[key] = number
        skew_ms = self._choose(_SKEWS_MS) if self._plan.has_skew else 0
        if skew_ms > 0:
            self.early.add(number)
        return NewRecord(json.dumps(order).encode(), key, timestamp_ms=int(time.time() * 1000) + skew_ms)

    def _choose(self, weights):
        return self._random.choices(list(weights), list(weights.values()))[0]

    def _request(self, send):
        """Use a client that no fault applies to, so that the outcome of each write is known."""
        if self._client is None:
            settings = ClientSettings(client_id=EXEMPT_CLIENT_ID)
            self._client = connect(f"kafka://{self._broker.bootstrap_servers}", settings)
        return self._loop.run_until_complete(send(self._client))
