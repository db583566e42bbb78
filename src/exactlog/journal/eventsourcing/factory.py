"""The `InfrastructureFactory` that creates recorders from an application's environment."""

from typing import Final

from eventsourcing.persistence import (
    AggregateRecorder,
    ApplicationRecorder,
    InfrastructureFactory,
    ProcessRecorder,
)
from eventsourcing.utils import Environment, EnvType, resolve_topic, strtobool

from exactlog.client.ports import ClientSettings
from exactlog.journal.eventsourcing.open_logs import LogReference, TopicUse
from exactlog.journal.eventsourcing.persistence_errors import persistence_errors
from exactlog.journal.eventsourcing.recorded_topic import EVENTS, RecordedTopic
from exactlog.journal.eventsourcing.recorders import (
    JournalAggregateRecorder,
    JournalApplicationRecorder,
    JournalProcessRecorder,
    JournalTrackingRecorder,
)
from exactlog.node.log_url import InDirectory, parse_log_url
from exactlog.node.service_variables import is_service_variable

_TOPIC_WITHOUT_NAME: Final = "stored_events"
_CLIENT_PREFIX: Final = "EXACTLOG_CLIENT_"


class JournalFactory(InfrastructureFactory[JournalTrackingRecorder]):
    """Creates recorders on a log. As usual in the library, each variable may be prefixed by the application's name.

        EXACTLOG_URL                 the log: kafka://HOST:PORT, embedded:DIRECTORY or memory:
        EXACTLOG_STORE_URL           the store: sqlite:///FILE, postgresql://..., cassandra://... or memory: (default)
        EXACTLOG_TOPIC               the topic; the default is the application's name in lower case
        EXACTLOG_REPLICATE           n if another process replicates the topic into the store
        EXACTLOG_TRANSACTIONAL_ID    for a single instance: a restart aborts the transaction that it left open
        EXACTLOG_REPLICATION_FACTOR  the replication factor of a new topic; the default is the cluster's
        EXACTLOG_CLIENT_*            a TLS or SASL property: EXACTLOG_CLIENT_SASL_USERNAME is sasl.username
        CREATE_TABLE                 n if the topic already exists

    Raises:
        OSError: EXACTLOG_URL is not set.
    """

    EXACTLOG_URL = "EXACTLOG_URL"
    EXACTLOG_STORE_URL = "EXACTLOG_STORE_URL"
    EXACTLOG_TOPIC = "EXACTLOG_TOPIC"
    EXACTLOG_REPLICATE = "EXACTLOG_REPLICATE"
    EXACTLOG_TRANSACTIONAL_ID = "EXACTLOG_TRANSACTIONAL_ID"
    EXACTLOG_REPLICATION_FACTOR = "EXACTLOG_REPLICATION_FACTOR"
    CREATE_TABLE = "CREATE_TABLE"

    def __init__(self, env: Environment | EnvType | None) -> None:
        super().__init__(env)
        url = self.env.get(self.EXACTLOG_URL)
        if not url:
            keys = ", ".join(self.env.create_keys(self.EXACTLOG_URL))
            raise OSError(f"no log is configured: set {keys}, for example to kafka://HOST:PORT")
        self._url = url
        self._log_reference: LogReference | None = None

    def aggregate_recorder(self, purpose: str = EVENTS) -> AggregateRecorder:
        """Create an aggregate recorder. Each purpose, such as "events" or "snapshots", has its own journals."""
        return JournalAggregateRecorder(self._recorded(), purpose=purpose)

    def application_recorder(self) -> ApplicationRecorder:
        """Create an application recorder, of the class in APPLICATION_RECORDER_TOPIC if that is set."""
        named = self.env.get(self.APPLICATION_RECORDER_TOPIC)
        recorder_class: type[JournalApplicationRecorder] = resolve_topic(named) if named else JournalApplicationRecorder
        return _checked(recorder_class, JournalApplicationRecorder)(self._recorded())

    def tracking_recorder(
        self, tracking_recorder_class: type[JournalTrackingRecorder] | None = None
    ) -> JournalTrackingRecorder:
        """Create a tracking recorder of the given class, or of the class in TRACKING_RECORDER_TOPIC if that is set."""
        if tracking_recorder_class is None:
            named = self.env.get(self.TRACKING_RECORDER_TOPIC)
            tracking_recorder_class = resolve_topic(named) if named else JournalTrackingRecorder
        recorder_class: type[JournalTrackingRecorder] = tracking_recorder_class
        return _checked(recorder_class, JournalTrackingRecorder)(self._recorded())

    def process_recorder(self) -> ProcessRecorder:
        """Create a process recorder, of the class in PROCESS_RECORDER_TOPIC if that is set."""
        named = self.env.get(self.PROCESS_RECORDER_TOPIC)
        recorder_class: type[JournalProcessRecorder] = resolve_topic(named) if named else JournalProcessRecorder
        return _checked(recorder_class, JournalProcessRecorder)(self._recorded())

    def close(self) -> None:
        """Release the log. The recorders of this factory cannot be used afterwards."""
        if self._log_reference is not None:
            self._log_reference.close()
            self._log_reference = None

    def _recorded(self) -> RecordedTopic:
        if self._log_reference is None:
            self._log_reference = LogReference(
                self._url, self.env.get(self.EXACTLOG_STORE_URL, "memory:"), self._client_settings()
            )
        topic = self.env.get(self.EXACTLOG_TOPIC) or self.env.name.lower() or _TOPIC_WITHOUT_NAME
        transactional_id = self.env.get(self.EXACTLOG_TRANSACTIONAL_ID) or None
        with persistence_errors():
            is_embedded = isinstance(parse_log_url(self._url, what="the log in EXACTLOG_URL"), InDirectory)
        if transactional_id is None and is_embedded:  # the directory lock guarantees a single instance
            transactional_id = f"exactlog-recorders-{topic}"
        use = TopicUse(
            is_created=strtobool(self.env.get(self.CREATE_TABLE, "yes")),
            is_replicated=strtobool(self.env.get(self.EXACTLOG_REPLICATE, "yes")),
            transactional_id=transactional_id,
            replication_factor=self._replication_factor(),
        )
        return RecordedTopic(self._log_reference, topic, use)

    def _client_settings(self) -> ClientSettings:
        prefixes = self.env.create_keys(_CLIENT_PREFIX)
        keys = (key for key, value in self.env.items() if not is_service_variable(key, value))
        names = {key.removeprefix(prefix) for key in keys for prefix in prefixes if key.startswith(prefix)}
        properties = {name.lower().replace("_", "."): self.env.get(_CLIENT_PREFIX + name, "") for name in sorted(names)}
        with persistence_errors():
            return ClientSettings(properties=properties)

    def _replication_factor(self) -> int | None:
        text = self.env.get(self.EXACTLOG_REPLICATION_FACTOR)
        try:
            return int(text) if text else None
        except ValueError:
            raise OSError(f"{self.EXACTLOG_REPLICATION_FACTOR} must be an integer, not {text!r}") from None


def _checked[T](given: type[T], wanted: type[T]) -> type[T]:
    if not issubclass(given, wanted):
        raise TypeError(f"{given.__qualname__} is not a {wanted.__name__}")
    return given
