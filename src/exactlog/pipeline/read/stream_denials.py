"""The errors of a stream that may not read a topic in which it has a position.

Those records are not lost, so `failOnDataLoss=false` alone never skips them.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from exactlog.client.denials import Visibility, is_denial
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ExactlogError, KafkaError
from exactlog.core.security.needs import on_topic

_DROP: Final = (
    "To drop the topic for good, leave it out of the stream's topics or pattern, and restart once with "
    "failOnDataLoss=false."
)


def hidden_topic(topic: str, visibility: Visibility) -> KafkaError:
    """Build the error for a stream that cannot continue without a topic."""
    return KafkaError(
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        f"{visibility.explain(topic)}; the stream keeps its position there",
        hint=f"{on_topic(Operation.READ, topic).hint()} Then restart the stream. {_DROP}",
    )


def position_dropped(topic: str, visibility: Visibility) -> KafkaError:
    """Build the error for a batch whose stored end lacks a hidden topic, which happens only before Spark 4.2."""
    return KafkaError(
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        f"{visibility.explain(topic)}, and the restarted stream has planned a batch without its position there, so it "
        "would later read that topic again",
        hint=f"{on_topic(Operation.READ, topic).hint()} Then delete the file with the highest number in the "
        f"checkpoint's folder offsets, and its .crc file, and restart the stream. That batch has not run. {_DROP}",
    )


@contextmanager
def explaining_denials() -> Iterator[None]:
    """Add the way to drop a topic to the broker's own denial."""
    try:
        yield
    except ExactlogError as error:
        if is_denial(error) and _DROP not in error.hint:
            error.hint = f"{error.hint} {_DROP}".lstrip()
        raise
