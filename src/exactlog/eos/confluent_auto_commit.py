"""Finds out whether a confluent-kafka consumer commits by itself, which no public method reveals.

librdkafka can read the setting from a client's handle, and the handle is the first field of confluent-kafka's object.
That layout is private, and a wrong address would crash the process. So this module touches only a real consumer, never
a wrapper or a mock, which pass unchecked. It rejects a version that the tests have not covered.
"""

import ctypes
from contextlib import suppress
from functools import cache
from importlib import import_module
from typing import Any, Final

from exactlog.core.model.errors import ConfigError
from exactlog.extras import install_hint, require_supported

_DISARMED_INTERVAL: Final = b"86399999"
"""Marks a consumer whose auto-commit was turned off here, so that it is rejected again."""
_VALUE_BYTES: Final = 16


def disarm_auto_commit(consumer: Any) -> bool:  # noqa: ANN401  the user's own object
    """Return whether a consumer was created with auto-commit, and keep it from committing what it has polled.

    Without the second part, `close` or the timer would commit the records of the rejected block, and a program that
    restarts in a loop would skip its whole input.
    """
    kafka = import_module("confluent_kafka.cimpl")
    require_supported("confluent-kafka", ConfigError, version=import_module("confluent_kafka").__version__)
    if not issubclass(type(consumer), kafka.Consumer):  # A mock can fake `isinstance`, but not `type`.
        return False
    handle = ctypes.c_void_p.from_address(id(consumer) + object.__basicsize__)
    if not handle.value:  # It is closed, or a subclass wraps one.
        return False
    library = _librdkafka(kafka.__file__)
    settings = ctypes.c_void_p(library.rd_kafka_conf(handle))

    def read(name: bytes) -> bytes:
        text = ctypes.create_string_buffer(_VALUE_BYTES)
        library.rd_kafka_conf_get(settings, name, text, ctypes.byref(ctypes.c_size_t(_VALUE_BYTES)))
        return text.value

    switches = (b"enable.auto.commit", b"enable.auto.offset.store")
    if not all(read(name) == b"true" for name in switches):
        return read(b"auto.commit.interval.ms") == _DISARMED_INTERVAL
    for name, value in (dict.fromkeys(switches, b"false") | {b"auto.commit.interval.ms": _DISARMED_INTERVAL}).items():
        library.rd_kafka_conf_set(settings, name, value, None, ctypes.c_size_t(0))
    # The timer keeps running, so it must find no stored offset.
    forgotten = [kafka.TopicPartition(each.topic, each.partition) for each in consumer.assignment()]
    with suppress(kafka.KafkaException):  # None of these partitions is still assigned.
        consumer.store_offsets(offsets=forgotten)
    return True


@cache
def _librdkafka(extension_path: str) -> ctypes.CDLL:
    """Return the library that the extension has loaded."""
    try:
        library = ctypes.PyDLL(extension_path)
        library.rd_kafka_conf.restype = ctypes.c_void_p
    except (OSError, AttributeError) as error:
        message = f"cannot check the consumer for auto-commit with this build of confluent-kafka: {error}"
        raise ConfigError(message, hint=install_hint("kafka")) from error
    return library
