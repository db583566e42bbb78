"""Fetches the histories against which a processor checks its positions.

confluent-kafka cannot list leader epochs or deleted markers, so exactlog's own client does. With a login that only
confluent-kafka supports, such as Kerberos, a history has only the topic's id and its range of offsets.
"""

import asyncio
import logging
import re
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import Future, wait
from functools import partial
from typing import Any

from confluent_kafka import KafkaException

from exactlog.client.adapters import ClientUrlError, connect
from exactlog.client.ports import AuthenticationError, Client, ClientSettings
from exactlog.concurrency.blocking_loop import BlockingLoop, cancel_other_tasks
from exactlog.core.log.positions import PartitionHistory
from exactlog.core.model.errors import ConfigError, KafkaError, NotFoundError, UnavailableError, UnsupportedError
from exactlog.core.model.ids import TopicPartition
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.group.clients import POLL_S
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.runtime.admin import TIMEOUT_S, TopicAdmin

_logger = logging.getLogger("exactlog.eos")

type Histories = Mapping[PartitionKey, PartitionHistory | str]


class HistoryFetcher:
    """The source of histories for one run."""

    def __init__(self, job: ProcessorJob, admin: TopicAdmin) -> None:
        self._job = job
        self._admin = admin
        self._loop = BlockingLoop("exactlog-processor-checks", closed=RuntimeError, on_close=self._close_client)
        self._client: Client | None = None
        self._has_login = True
        self._has_logged_in = False
        self._has_warned = False

    def fetch(self, partitions: Collection[PartitionKey]) -> Histories:
        """Return each partition's history, or the reason why it is unavailable. A stop ends the wait."""
        return self.begin(partitions)()

    def begin(self, partitions: Collection[PartitionKey]) -> Callable[[], Histories]:
        """Send the requests of `fetch`, and return a function that waits for its result."""
        request = self._loop.submit(self._describe(list(partitions))) if self._has_login else None
        return partial(self._wait, partitions, request)

    def _wait(self, partitions: Collection[PartitionKey], request: Future[Histories] | None) -> Histories:
        if request is not None:
            while not wait([request], POLL_S).done:
                if self._job.is_stopping:
                    request.cancel()
                    return {}
            try:
                return request.result()
            except (ConfigError, ClientUrlError, AuthenticationError, UnsupportedError) as error:
                # A login that has never worked is not repeated, because that could lock the account.
                self._has_login = self._has_logged_in
                self._warn_of_login(error)
        try:
            return self._admin.ranges(partitions)
        except KafkaException as error:
            return dict.fromkeys(partitions, error.args[0].str())

    def close(self) -> None:
        self._loop.close()

    def _warn_of_login(self, error: Exception) -> None:
        if not self._has_warned:
            self._has_warned = True
            until = "its login works again" if self._has_login else "it restarts with a login that exactlog can use"
            _logger.warning(
                "The processor checks only the ids and offset ranges of its topics, and can miss a restore of the "
                "log, until %s: %s",
                *(until, error),
            )

    async def _close_client(self) -> None:
        await cancel_other_tasks()
        if self._client is not None:
            await self._client.close()

    async def _describe(self, partitions: list[PartitionKey]) -> Histories:
        if self._client is None:
            self._client = _connect(self._job.options.settings.admin)
        try:
            found = await self._client.describe_histories([TopicPartition(*each) for each in partitions])
        except (UnavailableError, NotFoundError, KafkaError) as error:
            if len(partitions) == 1:
                return {partitions[0]: str(error)}
            # One offline partition must not stop the others.
            parts = await asyncio.gather(*(self._describe([each]) for each in partitions))
            return {partition: result for part in parts for partition, result in part.items()}
        self._has_logged_in = True
        self._has_warned = False
        return {(topic, index): history for (topic, index), history in found.items()}


def _connect(config: Mapping[str, Any]) -> Client:
    protocol = str(config.get("security.protocol", "")).upper()
    prefixes = ["security.protocol"]
    if protocol.endswith("SSL"):
        prefixes += ["ssl.", "enable.ssl."]
    if protocol.startswith("SASL"):
        prefixes += ["sasl.", "https."]
    properties = {key: value for key, value in config.items() if key.startswith(tuple(prefixes)) and value is not None}
    servers = str(config.get("bootstrap.servers") or config["metadata.broker.list"])
    addresses = [each.rpartition("://")[2] for each in re.findall(r"[^,\s]+", servers)]
    settings = ClientSettings(
        client_id=str(config.get("client.id", "exactlog")), deadline_ms=int(TIMEOUT_S * 1000), properties=properties
    )
    return connect(f"kafka://{','.join(addresses)}", settings)
