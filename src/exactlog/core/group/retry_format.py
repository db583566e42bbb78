"""The names and the records of a processor's retry topics. See docs/formats/retry_format.md.

A retry record is a copy of a failed record, with further headers. They differ from a dead letter's, so that a redrive
cannot send back a record that is still being retried.
"""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from exactlog.core.model.errors import DecodeError

type Header = tuple[str, bytes | None]

RETRY_INFIX: Final = ".exactlog-retry-"
_TOPIC: Final = re.compile(rf"(.+){re.escape(RETRY_INFIX)}([1-9][0-9]*)")
_ERROR_HEADER: Final = "exactlog.retry.error"
SOURCE_HEADER: Final = "exactlog.retry.source"
_STEPS_HEADER: Final = "exactlog.retry.steps"
_STEPS: Final = re.compile(rb"\d{1,19}(,\d{1,19})*")
_SOURCE: Final = re.compile(rb"1:([a-zA-Z0-9._-]+):(\d{1,10}):(\d{1,19}):(\d):(-?\d{1,19})")


class RetryStep(NamedTuple):
    """The owner of a retry topic, and the topic's place in that group's `retry_delays_s`, from 1."""

    group: str
    number: int

    @property
    def topic(self) -> str:
        return f"{self.group}{RETRY_INFIX}{self.number}"


def retry_step_of(topic: str) -> RetryStep | None:
    """Return the step that a topic is for, or None if it is not a retry topic."""
    found = _TOPIC.fullmatch(topic) if RETRY_INFIX in topic else None
    return None if found is None else RetryStep(found[1], int(found[2]))


class RetrySource(NamedTuple):
    """The position and the timestamp of the record that failed first."""

    topic: str
    partition: int
    offset: int
    timestamp_type: int
    timestamp_ms: int


def encode_retry_headers(headers: Sequence[Header], source: RetrySource, reason: str) -> list[Header]:
    """Return the headers of a retry record, given those of the original."""
    position = ":".join(map(str, (1, *source)))
    return [*headers, (_ERROR_HEADER, reason.encode(errors="replace")), (SOURCE_HEADER, position.encode())]


def steps_header(steps_ms: Sequence[int]) -> Header:
    return _STEPS_HEADER, ",".join(map(str, steps_ms)).encode()


def retry_error_in(headers: Sequence[Header]) -> bytes | None:
    """Return the error of the attempt that wrote a retry record."""
    return dict(headers).get(_ERROR_HEADER)


def steps_in(headers: Sequence[Header]) -> list[int]:
    """Return the delays in milliseconds that a retry record was written with, or none if it does not name them."""
    value = dict(headers).get(_STEPS_HEADER) or b""
    return [*map(int, value.split(b","))] if _STEPS.fullmatch(value) else []


def decode_retry_headers(headers: Sequence[Header]) -> tuple[RetrySource, list[Header]] | None:
    """Return a retry record's source and the original's headers, or None for another record. Raises `DecodeError`."""
    # The original may have had such headers itself, and a tracing agent may have appended its own.
    for index in reversed(range(1, len(headers))):
        name, value = headers[index]
        if name == SOURCE_HEADER:
            if (found := _SOURCE.fullmatch(value or b"")) is None:
                raise DecodeError(
                    f"a retry record has the malformed header {SOURCE_HEADER}={value!r:.80}",
                    hint="Upgrade exactlog if a newer release has run in this group.",
                )
            return RetrySource(found[1].decode(), *map(int, found.groups()[1:])), list(headers[: index - 1])
    return None
