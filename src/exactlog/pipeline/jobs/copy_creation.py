"""Creates the missing target topics of a copy, as `cluster copy-settings` does without `--final`."""

import logging
import shlex
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import closing
from functools import partial

from exactlog.client.denials import warn_of_hidden_settings
from exactlog.client.ports import Client
from exactlog.client.settings_copy import copied_settings, create_for_move, final_changes
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ExactlogError, NotFoundError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.topic_name import is_internal
from exactlog.pipeline.connection import Connection
from exactlog.pipeline.read.broker_source import BrokerSource
from exactlog.pipeline.read.path_source import PathSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source_factory import open_source
from exactlog.pipeline.write.client_thread import ClientThread
from exactlog.pipeline.write.new_topics import try_creation
from exactlog.pipeline.write.sink_transaction import CONTACT_SETTINGS
from exactlog.schemas.values.moves import schemas_of_topic, warn_of_other_schemas

_log = logging.getLogger("exactlog.pipeline")


class TargetCreator:
    """Creates the targets of one run. Spark Connect pickles it, so it keeps no connection."""

    def __init__(self, read: ReadOptions, to: Connection, target_topic: str | None) -> None:
        self._read = read
        self._to = to
        self._target_topic = target_topic
        self._handled: set[str] = set()

    def create_missing(self) -> None:
        """Create a target for each source topic that is new to this run, and log how to finish its move."""
        with closing(open_source(self._read)) as source:
            sources: dict[str, list[TopicPartition]] = defaultdict(list)
            for each in sorted(source.extents()):
                sources[self._target_topic or each.topic].append(each)
            new = {name for name in sources if name not in self._handled and not is_internal(name)}
            if not new:
                return
            with ClientThread(self._to, CONTACT_SETTINGS) as target:
                existing = {each.name for each in target.run(lambda client: client.list_topics())}
                for name in sorted(new - existing):
                    count = 1 + max(each.partition for each in sources[name])
                    settings = self._shared_settings(source, sources[name])
                    target.run(partial(self._create, name=name, partition_count=count, settings=settings))
                self._compare_schemas(target, sorted({each.topic for name in new for each in sources[name]}))
        self._handled |= new

    def _compare_schemas(self, target: ClientThread, topics: Sequence[str]) -> None:
        """Warn of schemas that the target lacks. A source that shows this user no registry has none to compare."""
        from exactlog.pipeline.read.registry_schemas import open_lookup  # noqa: PLC0415  needs Arrow

        lookup = open_lookup(self._read)
        try:
            schemas = {topic: schemas_of_topic(lookup, topic) for topic in topics}
        except ExactlogError as error:
            if not isinstance(error, NotFoundError) and error.kafka_error is not ErrorCode.TOPIC_AUTHORIZATION_FAILED:
                _log.warning("cannot read the source's schemas, to compare them with the target's: %s", error)
            return
        target.run(lambda client: warn_of_other_schemas(client, schemas, _log.warning))

    def _shared_settings(
        self, source: BrokerSource | PathSource, partitions: Sequence[TopicPartition]
    ) -> dict[str, str]:
        """Return the settings on which the source topics of one target agree."""
        first, *others = (self._settings(source, each) for each in {each.topic: each for each in partitions}.values())
        return {key: value for key, value in first.items() if all(other.get(key) == value for other in others)}

    def _settings(self, source: BrokerSource | PathSource, partition: TopicPartition) -> Mapping[str, str]:
        if isinstance(source, PathSource):
            return source.topic_settings(partition)
        assert self._read.connection is not None, "a read has a path or a broker"
        with ClientThread(self._read.connection, CONTACT_SETTINGS) as thread:
            described = thread.run(lambda client: client.describe_topic(partition.topic, configs="optional"))
        if not described.configs:
            warn_of_hidden_settings(_log, described.name, "copy the source's settings")
        return copied_settings(described)

    async def _create(self, client: Client, *, name: str, partition_count: int, settings: Mapping[str, str]) -> None:
        creation = create_for_move(client, name, partition_count=partition_count, settings=settings, warn=_log.warning)
        if await try_creation(creation, name, _log.warning):
            _log.warning(
                "created topic %s with %d partition(s), unlimited retention and no compaction; when the records and "
                "the groups have moved, give it the source's settings with `%s`",
                name,
                partition_count,
                shlex.join(["exactlog", *self._finishing_arguments(name, settings)]),
            )

    def _finishing_arguments(self, name: str, settings: Mapping[str, str]) -> list[str]:
        source = self._read.connection
        if source is not None and self._target_topic is None:
            return ["cluster", "copy-settings", name, "-b", source.bootstrap, "--to", self._to.bootstrap, "--final"]
        arguments = ["topic", "alter", name, "-b", self._to.bootstrap]  # That command needs two clusters and one name.
        for key, value in final_changes(settings).items():
            arguments += ["-c", f"{key}={value or ''}"]
        return arguments
