"""A small HTTP client for the tests, and ways to put transactions into a broker."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPMessage
from typing import NamedTuple
from urllib.parse import urlsplit

from exactlog.client import IsolationLevel, NewRecord, TopicPartition, connect

TIMEOUT_S = 60
BROWSER = {"Accept": "text/html"}


class Reply(NamedTuple):
    status: int
    headers: HTTPMessage
    body: bytes

    @property
    def json(self):
        return json.loads(self.body)

    @property
    def problem(self):
        """The status and code of a problem document."""
        assert self.headers["content-type"] == "application/problem+json", self
        assert self.json["status"] == self.status
        return self.status, self.json["code"]


class Http:
    """Sends each request on a new connection. A path without a leading slash is below /api/v1."""

    def __init__(self, url):
        self.url = url
        self.address = urlsplit(url).hostname, urlsplit(url).port

    @contextmanager
    def open(self, method, path, body=None, headers=None):
        content = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        with closing(HTTPConnection(*self.address, timeout=TIMEOUT_S)) as connection:
            connection.request(method, path if path[0] == "/" else f"/api/v1/{path}", content, headers or {})
            with connection.getresponse() as response:
                yield response

    def request(self, method, path, body=None, headers=None):
        with self.open(method, path, body, headers) as response:
            return Reply(response.status, response.headers, response.read())

    def get(self, path, headers=None):
        return self.request("GET", path, None, headers)

    def post(self, path, body=None, headers=None):
        return self.request("POST", path, body, headers)

    def append(self, topic, *values, partition=0, headers=None, **conditions):
        body = {"records": [{"value": value} for value in values], **conditions}
        return self.post(f"topics/{topic}/partitions/{partition}/batch", body, headers)

    def read(self, topic, query="", partition=0):
        return self.get(f"topics/{topic}/partitions/{partition}/records?{query}")

    def values(self, topic, query="", partition=0):
        reply = self.read(topic, query, partition)
        assert reply.status == 200, reply
        return [record["value"] for record in reply.json["records"]]

    def run(self, body, key=None):
        return self.post("transactions:run", body, {} if key is None else {"Idempotency-Key": key})


def with_client(address, work):
    """Run `work(client)` with a Kafka client."""

    async def run():
        async with connect(f"kafka://{address}") as client:
            return await work(client)

    with ThreadPoolExecutor(1) as pool:  # Playwright runs an event loop in the test's thread
        return pool.submit(asyncio.run, run()).result()


def transact(broker, transactional_id, topic, *values, end):
    """Write values to partition 0 in a Kafka transaction. `end` is "commit", "abort", or None to leave it open."""

    async def work(client):
        producer = client.transactional_producer(transactional_id, timeout_ms=900_000)
        await producer.begin()
        await producer.produce(topic, [NewRecord(value.encode()) for value in values], partition=0)
        if end is not None:
            await getattr(producer, end)()
            await producer.init()  # waits for the markers

    with_client(broker.bootstrap_servers, work)


def commit_offset(broker, group, topic, offset):
    with_client(
        broker.bootstrap_servers, lambda client: client.commit_offsets(group, {TopicPartition(topic, 0): offset})
    )


def commit_offset_in_transaction(broker, group, topic, offset):
    async def work(client):
        async with client.transactional_producer(group) as producer:
            await producer.begin()
            await producer.send_offsets(group, {TopicPartition(topic, 0): offset})
            await producer.commit()
            await producer.init()  # waits for the markers

    with_client(broker.bootstrap_servers, work)


def committed_values(address, topic):
    """Read partition 0 up to its last stable offset over the Kafka protocol."""

    async def work(client):
        key, isolation = TopicPartition(topic, 0), IsolationLevel.READ_COMMITTED
        end = (await client.list_offsets({key: -1}, isolation=isolation))[key].offset
        found = client.consume({key: 0}, ends={key: end}, isolation=isolation)
        return [each.record.value.decode() async for each in found]

    return with_client(address, work)
