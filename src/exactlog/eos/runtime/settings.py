"""Derives the settings of a processor's clients from the user's, and rejects unsafe ones."""

import os
import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple
from uuid import uuid4

from exactlog.client.adapters import ClientUrlError, broker_addresses
from exactlog.core.model.errors import ConfigError
from exactlog.core.model.topic_name import is_internal
from exactlog.eos.runtime.token_file import with_token_file
from exactlog.keepalive import silence_s_max

NAME: Final = re.compile(r"[a-zA-Z0-9._-]{1,249}")  # Kafka's rule for topics and static members
MARK_TOPIC_PREFIX: Final = "exactlog-outbox-"  # followed by the name of an outbox
_ADDRESS_DEFAULT: Final = "127.0.0.1:9092"
_ADDRESS_KEYS: Final = ("bootstrap.servers", "metadata.broker.list")
_CONNECTION_PREFIXES: Final = (*_ADDRESS_KEYS, "security.", "ssl.", "sasl.", "enable.ssl.", "enable.sasl.", "oauth")
_TRUE: Final = ("true", "t", "1")
_FALSE: Final = ("false", "f", "0")
_EARLIEST: Final = ("earliest", "smallest", "beginning")
_SAFE_VALUES: Final = {
    "enable.auto.commit": (_FALSE, "it would commit the offsets of aborted transactions"),
    "isolation.level": (("read_committed",), "it would process aborted records, and start from stale offsets"),
    "auto.offset.reset": ((*_EARLIEST, "error"), "a failure before the first commit would skip records"),
    "enable.idempotence": (_TRUE, "a retry would duplicate records"),
    "acks": (("all", "-1"), "a committed record could be lost"),
    "request.required.acks": (("all", "-1"), "a committed record could be lost"),
    "metadata.recovery.strategy": (("none",), "librdkafka could hang after a broker restart"),
}
_RESERVED: Final = {
    "transactional.id": "Pass name=, from which it is derived. Each running processor needs its own.",
    "group.instance.id": "Pass name=, which must differ between the running processors.",
    "default.topic.config": "Move its settings to the top level.",
    "on_delivery": "Remove it. Every delivery is already checked.",
}
# librdkafka warns about a setting of the other kind of client, so settings with these prefixes go to only one.
_CONSUMER_PREFIXES: Final = (
    *("auto.commit.", "auto.offset.", "check.crcs", "coordinator.", "enable.auto.", "enable.partition.", "fetch."),
    *("group.", "heartbeat.", "isolation.", "max.partition.", "max.poll.", "on_commit", "partition.", "queued."),
    "session.",
)
_PRODUCER_PREFIXES: Final = (
    *("acks", "batch.", "compression.", "delivery.", "enable.gapless.", "enable.idempotence", "linger."),
    *("message.send.", "message.timeout.", "partitioner", "queue.", "request.", "retries", "sticky.", "transaction."),
)
_TRANSACTION_TIMEOUT_MS: Final = 10_000
"""A crashed processor's transaction blocks readers for this long. The handler's time does not count."""
_CONNECT_TIMEOUT_MS: Final = 10_000
"""librdkafka tries a name's next address only after this time. Its own 30 s would use up `connect_timeout_s`."""
RECORD_BYTES_MAX: Final = 100 * 2**20 - 2**16
"""The output topic sets the real limit. A broker closes the connection after a request of 100 MiB, without an error."""
_FETCH_BYTES_MAX: Final = 4 * 2**20
"""librdkafka unpacks a whole response before it applies the queue's limits, so this bounds the consumer's memory.
A broker still returns a larger batch, whole."""
_SIZES: Final = frozenset(
    {
        *("fetch.max.bytes", "fetch.min.bytes", "fetch.message.max.bytes", "max.partition.fetch.bytes"),
        *("message.max.bytes", "receive.message.max.bytes", "queued.max.messages.kbytes", "queued.min.messages"),
    }
)
"""librdkafka fits its own fetch size to a user's sizes, but can reject one that was set."""
_NOT_FOR_ADMIN: Final = (*_CONSUMER_PREFIXES, *_PRODUCER_PREFIXES, "error_cb", "statistics.", "stats_cb")
_BOUNDED_BY_TRANSACTION: Final = ("delivery.timeout.ms", "message.timeout.ms", "socket.timeout.ms")


class ClientSettings(NamedTuple):
    producer: dict[str, Any]
    consumer: dict[str, Any]
    admin: dict[str, Any]

    def redirected(self, connection: Mapping[str, Any]) -> ClientSettings:
        """Return the settings for another broker, which never gets the first one's credentials."""
        connection = with_token_file(_as_settings(connection))

        def moved(own: dict[str, Any]) -> dict[str, Any]:
            return {key: each for key, each in own.items() if not key.startswith(_CONNECTION_PREFIXES)} | {**connection}

        return ClientSettings(moved(self.producer), moved(self.consumer), moved(self.admin))


def matches(subscription: str, topic: str) -> bool:
    """Return whether librdkafka subscribes to a topic for an entry of `topics`. `^` begins a regular expression."""
    return bool(re.match(subscription, topic)) if subscription.startswith("^") else subscription == topic


def needs_full_name(topic: str) -> bool:
    """Return whether a pattern leaves a topic out. Commits write to these topics, so their reader would never rest."""
    return is_internal(topic) or topic.startswith(MARK_TOPIC_PREFIX)


def selects(subscription: str, topic: str) -> bool:
    """Return whether a processor reads a topic for an entry of `topics`."""
    return subscription == topic or (matches(subscription, topic) and not needs_full_name(topic))


def transactional_id(group: str, name: str | None) -> str:
    return f"{group}-{name or uuid4()}"


def uses_classic_protocol(consumer: Mapping[str, Any]) -> bool:
    return str(consumer.get("group.protocol", "classic")).lower() == "classic"


def has_address(config: str | Mapping[str, Any] | None) -> bool:
    return config is not None and any(key in _as_settings(config) for key in _ADDRESS_KEYS)


def client_settings(config: str | Mapping[str, Any] | None, *, group: str, name: str | None) -> ClientSettings:
    """Return the settings of the clients. Raises `ConfigError`."""
    config = _as_settings({} if config is None else config)
    if not has_address(config):
        config = {**config, **_as_settings(os.environ.get("EXACTLOG_BOOTSTRAP") or _ADDRESS_DEFAULT)}
    _check(config, group)
    config = with_token_file(config)
    common: dict[str, Any] = {
        "reconnect.backoff.max.ms": max(1_000, int(config.get("reconnect.backoff.ms", 0))),
        "socket.connection.setup.timeout.ms": _CONNECT_TIMEOUT_MS,
        "socket.keepalive.enable": True,  # with the system's times, because librdkafka has no setting for them
        "metadata.recovery.strategy": "none",
    }
    timeouts_ms = [int(config.get(key, 0)) for key in _BOUNDED_BY_TRANSACTION]
    timeout_ms = int(config.get("transaction.timeout.ms", max(_TRANSACTION_TIMEOUT_MS, *timeouts_ms)))
    producer = {
        **common,
        "message.max.bytes": RECORD_BYTES_MAX,
        "partitioner": "murmur2_random",  # as in Kafka's Java client and all other writers of exactlog
        "topic.metadata.propagation.max.ms": timeout_ms // 2,  # a missing topic is reported as such, not as a timeout
        **{key: value for key, value in config.items() if not key.startswith(_CONSUMER_PREFIXES)},
        "transaction.timeout.ms": timeout_ms,
        "transactional.id": transactional_id(group, name),
        "delivery.report.only.error": True,
    }
    if "queue.buffering.max.ms" not in producer:  # another name for the same setting
        # A batch's output is queued in one burst. The default of 5 ms would hold it back while the offsets are sent.
        producer.setdefault("linger.ms", 1)
    consumer = {
        **common,
        "queued.min.messages": 20_000,
        "fetch.queue.backoff.ms": 10,  # by default, a full queue pauses fetching for a second
        "topic.metadata.refresh.interval.ms": 10_000,
        **{key: value for key, value in config.items() if not key.startswith(_PRODUCER_PREFIXES)},
        "group.id": group,
        "auto.offset.reset": "error",  # the processor chooses every start itself
        "enable.auto.commit": False,
        "enable.partition.eof": True,
        "isolation.level": "read_committed",
    }
    if _SIZES.isdisjoint(config):
        consumer["fetch.max.bytes"] = _FETCH_BYTES_MAX
    # With the consumer protocol, the broker sets the timeouts, and a static member cannot replace its predecessor.
    if uses_classic_protocol(consumer):
        consumer.setdefault("session.timeout.ms", min(10_000, int(consumer.get("max.poll.interval.ms", 10_000))))
        consumer.setdefault("heartbeat.interval.ms", 500)
        consumer.setdefault("connections.max.idle.ms", _silence_ms_max(consumer))
        if name is not None:
            consumer["group.instance.id"] = name
    admin = common | {key: value for key, value in config.items() if not key.startswith(_NOT_FOR_ADMIN)}
    admin.setdefault("log_level", 5)  # librdkafka logs a harmless line at level 6 when this client closes
    return ClientSettings(producer, consumer, admin)


def _silence_ms_max(consumer: Mapping[str, Any]) -> int:
    """Return the silence after which a classic consumer replaces a connection.

    Other requests time out within about a minute, but JoinGroup waits for `max.poll.interval.ms`, also for a broker
    that has vanished. If the rebalance is merely slow, the consumer repeats the request on its new connection.
    """
    pause_ms = max(int(consumer["heartbeat.interval.ms"]), int(consumer.get("fetch.wait.max.ms", 0)))
    return silence_s_max() * 1000 + pause_ms


def _as_settings(config: object) -> Mapping[str, Any]:
    """Convert the argument `config` to settings whose addresses librdkafka can read."""
    if isinstance(config, str):
        return {"bootstrap.servers": _servers(config)}
    if not hasattr(config, "items"):
        raise ConfigError(f'config must be "HOST:PORT" or a dict of settings, not {type(config).__name__}')
    settings = dict(config.items())
    servers = settings.get("bootstrap.servers")
    if isinstance(servers, list | tuple | set):
        raise ConfigError(
            f'bootstrap.servers must be a str such as "HOST:PORT,HOST:PORT", not {type(servers).__name__}'
        )
    if str(servers).startswith("kafka://"):
        settings["bootstrap.servers"] = _servers(str(servers))
    return settings


def _servers(url: str) -> str:
    try:
        return ",".join(map(str, broker_addresses(url)))
    except ClientUrlError as error:
        raise ConfigError(f"config does not name a broker: {error}", hint=error.hint) from None


def _check(config: Mapping[str, Any], group: str) -> None:
    if not config.get("bootstrap.servers") and not config.get("metadata.broker.list"):
        raise ConfigError("the settings have no bootstrap.servers", hint='Pass {"bootstrap.servers": "HOST:PORT"}.')
    if str(config.get("group.id", group)) != group:
        raise ConfigError(f"group.id={config['group.id']} differs from group={group!r}", hint="Remove group.id.")
    for key, hint in _RESERVED.items():
        if key in config:
            raise ConfigError(f"exactlog sets {key} itself, so the settings must not have it", hint=hint)
    for key, (safe_values, reason) in _SAFE_VALUES.items():
        if key in config and str(config[key]).lower() not in safe_values:
            raise ConfigError(
                f"cannot run with {key}={config[key]}, because {reason}",
                hint=f"Remove the setting, or set it to {safe_values[0]}.",
            )
