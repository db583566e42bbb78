"""Reads through Spark's own Kafka source. The rows are the same, with NULL in the columns that it does not provide.

It uses the Java client and needs its jars (`spark.jars.packages` or `jars=`). The requested ranges end at the
last stable offset, so it never waits for unreadable records (SPARK-24720).
"""

import json
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Final, Literal

from exactlog.client.ports import ClientSettings
from exactlog.core.security.client_properties import (
    EXTENSIONS,
    JAAS_TOKEN_OPTIONS,
    JAVA_STORE_NAMES,
    PROXY,
    TOKEN_URL,
    ClientProperties,
)
from exactlog.pipeline.connection import KAFKA_PREFIX, TIMEOUT_PROPERTY, Connection
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Slice
from exactlog.pipeline.schema import COLUMNS

if TYPE_CHECKING:
    from pyspark.sql import Column, DataFrame, SparkSession
    from pyspark.sql.streaming.readwriter import DataStreamReader

Connector = Literal["exactlog", "kafka"]
"""Selects this package's source or Spark's Kafka source."""

KAFKA: Final = "kafka"
OFFSETS_PER_BATCH: Final = 1_000_000
"""The size of a micro-batch. Spark's Kafka source has no byte limit."""

_LOG_APPEND_TIME: Final = 1
_JAVA_SECURITY: Final = "org.apache.kafka.common.security"


def require_broker(options: ReadOptions, connector: Connector) -> None:
    """Raise `InvalidOptionError` for an unknown connector, or for the Kafka source with a path."""
    if connector not in {"exactlog", KAFKA}:
        raise InvalidOptionError(f"connector must be exactlog or kafka, not {connector!r}")
    if connector == KAFKA and options.archives:
        raise InvalidOptionError("Spark's source for Kafka cannot read archives", hint="Use exactlog's source.")
    if connector == KAFKA and options.bootstrap is None:
        raise InvalidOptionError(
            "Spark's source for Kafka reads from a broker, not from a path", hint="Name a broker with bootstrap."
        )


def rows_between(spark: "SparkSession", options: ReadOptions, slices: Iterable[Slice]) -> "DataFrame":
    """Read the committed records of the slices, with exactlog's columns."""
    starts: dict[str, dict[str, int]] = defaultdict(dict)
    ends: dict[str, dict[str, int]] = defaultdict(dict)
    for piece in slices:
        number = str(piece.partition)
        starts[piece.topic][number] = min(piece.start_offset, starts[piece.topic].get(number, piece.start_offset))
        ends[piece.topic][number] = max(piece.end_offset, ends[piece.topic].get(number, 0))
    assignment = {topic: [int(number) for number in numbers] for topic, numbers in starts.items()}
    ranges = {"assign": assignment, "startingOffsets": starts, "endingOffsets": ends}
    named = {name: json.dumps(value) for name, value in ranges.items()}
    return in_our_columns(spark.read.format(KAFKA).options(**_options(options), **named).load())


def stream_of(reader: "DataStreamReader", options: ReadOptions, topics: Iterable[str]) -> "DataFrame":
    """Stream the committed records of topics from the earliest offset, with exactlog's columns."""
    named = {
        "subscribe": ",".join(topics),
        "startingOffsets": "earliest",
        "maxOffsetsPerTrigger": str(OFFSETS_PER_BATCH),
    }
    return in_our_columns(reader.format(KAFKA).options(**_options(options), **named).load())


def in_our_columns(rows: "DataFrame") -> "DataFrame":
    """Convert rows of Spark's Kafka source to exactlog's columns."""
    from pyspark.sql import functions as f  # noqa: PLC0415  optional dependency

    pairs = f.transform("headers", lambda each: f.struct(each["key"].alias("name"), each["value"].alias("value")))
    provided: Mapping[str, Column] = {
        **{name: f.col(name) for name in ("key", "value", "topic", "partition", "offset", "timestamp")},
        "headers": f.coalesce(pairs, f.array()),
        "timestamp_type": f.when(f.col("timestampType") == _LOG_APPEND_TIME, "LogAppendTime").otherwise("CreateTime"),
        "control": f.lit(False),  # noqa: FBT003  a value of the column
    }
    return rows.select(
        *(provided.get(column.name, f.lit(None)).cast(column.spark_type).alias(column.name) for column in COLUMNS)
    )


def java_properties(connection: Connection) -> dict[str, str]:
    """Translate the properties for the Java client. Raises `InvalidOptionError` if it has no equivalent."""
    properties = ClientProperties(connection.settings(ClientSettings()).properties)
    found = dict(properties)
    found |= {name: value for name, value in connection.properties if name == TIMEOUT_PROPERTY}
    if "sasl.username" in found:
        module = "plain.PlainLoginModule" if found["sasl.mechanism"] == "PLAIN" else "scram.ScramLoginModule"
        found["sasl.jaas.config"] = _jaas(
            module, {name: found.pop(f"sasl.{name}") for name in ("username", "password")}
        )
    elif TOKEN_URL in found:
        _translate_token_login(found, properties.extensions)
    certificate = found.get("ssl.certificate.location")
    is_verified = found.pop("enable.ssl.certificate.verification", "true") == "true"
    if found.pop("ssl.key.location", certificate) != certificate or not is_verified:
        raise InvalidOptionError(
            "Spark's source for Kafka needs the key and the certificate in one file, and always verifies the broker",
            hint="Use exactlog's source, or remove ssl.key.location and enable.ssl.certificate.verification.",
        )
    if found.get("ssl.ca.location") == "probe":
        del found["ssl.ca.location"]
    if found.get("ssl.endpoint.identification.algorithm") == "none":
        found["ssl.endpoint.identification.algorithm"] = ""
    for java_name, name in JAVA_STORE_NAMES.items():
        if name in found:
            found |= {java_name: found.pop(name), f"{java_name.rpartition('.')[0]}.type": "PEM"}
    return found


def _translate_token_login(found: dict[str, str], extensions: Iterable[str]) -> None:
    if found.pop(PROXY, ""):
        hint = "Use exactlog's source, or remove it and set the JVM's https.proxyHost."
        raise InvalidOptionError(f"Spark's source for Kafka does not have {PROXY}", hint=hint)
    options = {option: found.pop(name) for option, name in JAAS_TOKEN_OPTIONS.items() if name in found}
    for extension in extensions:
        key, _, value = extension.partition("=")
        options[f"extension_{key}"] = value
    if (ca_file := found.pop("https.ca.location", "probe")) != "probe":
        options |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": ca_file}
    found.pop(EXTENSIONS, None)
    found.pop("sasl.oauthbearer.method", None)
    found["sasl.jaas.config"] = _jaas("oauthbearer.OAuthBearerLoginModule", options)
    found["sasl.login.callback.handler.class"] = f"{_JAVA_SECURITY}.oauthbearer.OAuthBearerLoginCallbackHandler"


def _jaas(module: str, options: Mapping[str, str]) -> str:
    words = [f"{_JAVA_SECURITY}.{module}", "required"]
    for name, value in options.items():
        escaped = re.sub(r'["\\]', r"\\\g<0>", value)
        words.append(f'{name}="{escaped}"')
    return " ".join(words) + ";"


def _options(options: ReadOptions) -> dict[str, str]:
    connection = options.connection
    assert connection is not None, "require_broker has passed"
    return {
        **{KAFKA_PREFIX + name: value for name, value in java_properties(connection).items()},
        "kafka.bootstrap.servers": connection.bootstrap,
        "kafka.isolation.level": options.isolation.name.lower(),
        "includeHeaders": "true",
        "failOnDataLoss": str(options.fail_on_data_loss),
    }
