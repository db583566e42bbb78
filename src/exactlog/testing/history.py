"""Records a history of client operations, and loads one by pairing requests with their outcomes.

    with Recorder(path) as recorder:
        op = recorder.request(Send(op=recorder.next_op(), worker="w", topic="t", partition=0, values=("1",)))
        ...
        recorder.outcome(Sent(op=op, base_offset=0))

`exactlog.testing.history_format` defines the file format, and `exactlog.testing.check` checks a history.
"""

import itertools
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Final, Self

import msgspec

from exactlog.testing.history_format import (
    FORMAT,
    OUTCOMES,
    Begin,
    Event,
    Failed,
    Header,
    HistoryError,
    Note,
    Outcome,
    Request,
    Unknown,
    decode_event,
    encode_event,
)
from exactlog.user_paths import user_path

__all__ = ["NEVER", "HistoryError", "Operation", "Recorder", "load"]

NEVER: Final = 2**62
"""The line number of an event that never happened. It sorts after every real line."""


class Recorder:
    """Writes a history. It is thread-safe, and each line is in the file when the call returns."""

    def __init__(self, path: str | Path) -> None:
        """Start a new history at `path`, overwriting any existing file."""
        self._file = user_path(path).open("wb", buffering=0)
        self._writing = threading.Lock()
        self._ops = itertools.count(1)
        self._write(Header(format=FORMAT))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the file. Requests that have no outcome yet count as unknown."""
        self._file.close()

    def next_op(self) -> int:
        """Return a new operation number."""
        return next(self._ops)

    def request(self, request: Request) -> int:
        """Record a request before it is sent, and return its operation number."""
        self._write(request)
        return request.op

    def outcome(self, outcome: Outcome) -> None:
        """Record the outcome of a request."""
        self._write(outcome)

    def begin(self, begin: Begin) -> None:
        """Record that a transaction begins."""
        self._write(begin)

    def note(self, text: str) -> None:
        """Record a free-text note, such as a broker crash."""
        self._write(Note(text=text))

    def _write(self, event: Header | Event) -> None:
        line = encode_event(event)
        with self._writing:
            self._file.write(line)


class Operation(msgspec.Struct, frozen=True):
    """A request and its outcome.

    Attributes:
        outcome: `Unknown` if the history has none.
        began: the line of the request, numbered from 1.
        ended: the line of the outcome. It is `NEVER` for an unknown outcome, because the request may still take effect
            at any time.
    """

    request: Request
    outcome: Outcome
    began: int
    ended: int

    @property
    def has_failed(self) -> bool:
        """True if the request certainly had no effect."""
        return isinstance(self.outcome, Failed)

    @property
    def is_unknown(self) -> bool:
        """True if the request may or may not have taken effect."""
        return isinstance(self.outcome, Unknown)

    @property
    def has_succeeded(self) -> bool:
        """True if the request certainly took effect."""
        return not self.has_failed and not self.is_unknown


class Begun(msgspec.Struct, frozen=True):
    """The start of a transaction, with its line number."""

    begin: Begin
    line: int


class History(msgspec.Struct, frozen=True):
    """All operations and transaction starts, in line order."""

    operations: tuple[Operation, ...]
    begun: tuple[Begun, ...]


def load(path: str | Path) -> History:
    """Load a history. An incomplete last line, left by a crashed recorder, is skipped.

    Raises:
        HistoryError: the file is malformed or inconsistent.
        OSError: the file cannot be read.
    """
    return join(_events(user_path(path).read_bytes()))


def join(events: Iterator[tuple[int, Event]]) -> History:
    """Pair requests with their outcomes, given (line, event) tuples.

    Raises:
        HistoryError: an operation number is reused, or an outcome is duplicated, has no request or has the wrong type.
    """
    requests: dict[int, tuple[int, Request]] = {}
    outcomes: dict[int, tuple[int, Outcome]] = {}
    begun: list[Begun] = []
    for line, event in events:
        if isinstance(event, Begin):
            begun.append(Begun(event, line))
        elif isinstance(event, Request):
            if requests.setdefault(event.op, (line, event)) != (line, event):
                raise HistoryError(f"line {line}: op {event.op} was already used in line {requests[event.op][0]}")
        elif isinstance(event, Outcome):
            _check_outcome(line, event, requests)
            if outcomes.setdefault(event.op, (line, event)) != (line, event):
                raise HistoryError(f"line {line}: op {event.op} already ended in line {outcomes[event.op][0]}")
    operations = [
        _operation(request, began, *outcomes.get(op, (NEVER, Unknown(op=op))))
        for op, (began, request) in requests.items()
    ]
    return History(tuple(operations), tuple(begun))


def _operation(request: Request, began: int, ended: int, outcome: Outcome) -> Operation:
    return Operation(request, outcome, began, NEVER if isinstance(outcome, Unknown) else ended)


def _check_outcome(line: int, outcome: Outcome, requests: dict[int, tuple[int, Request]]) -> None:
    if outcome.op not in requests:
        raise HistoryError(f"line {line}: op {outcome.op} has an outcome but no request")
    request = requests[outcome.op][1]
    if not isinstance(outcome, (Failed, Unknown, OUTCOMES[type(request)])):
        raise HistoryError(f"line {line}: {type(request).__name__} cannot end as {type(outcome).__name__}")


def _events(content: bytes) -> Iterator[tuple[int, Event]]:
    lines = content.split(b"\n")[:-1]
    if not lines:
        raise HistoryError("the file is empty, or its first line is incomplete")
    for number, line in enumerate(lines, start=1):
        event = decode_event(line, number=number)
        if (number == 1) != isinstance(event, Header):
            raise HistoryError(f"line {number}: the header must be in line 1, and only there")
        if isinstance(event, Header):
            if event.format != FORMAT:
                raise HistoryError(f"line 1: format {event.format} is not supported; expected {FORMAT}")
        else:
            yield number, event
