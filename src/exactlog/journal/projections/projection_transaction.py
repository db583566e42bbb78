"""The transaction that the handler of a projection without a database writes to."""

from collections.abc import Iterable, Mapping
from typing import Unpack

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.events import NO_HEADERS
from exactlog.core.journal.expectation import ANY, Expectation
from exactlog.core.journal.validation import check_headers, check_text, check_topic
from exactlog.core.record.batch_builder import NewRecord
from exactlog.journal.append.appender import AppendOptions
from exactlog.journal.commit.transactor import PendingAppend
from exactlog.journal.journal import Journal
from exactlog.journal.transaction import JournalTransaction


class ProjectionTransaction(JournalTransaction):
    """Records and appends that commit together with a projection's position."""

    def append(
        self,
        journal: Journal,
        events: Iterable[object],
        expect: Expectation | int = ANY,
        **options: Unpack[AppendOptions],
    ) -> PendingAppend:
        """See `JournalTransaction.append`. The journal may be a blocking one."""
        return super().append(getattr(journal, "original", journal), events, expect, **options)

    def produce(
        self,
        topic: str,
        value: bytes | str | None,
        *,
        key: bytes | str | None = None,
        headers: Mapping[str, str] = NO_HEADERS,
    ) -> None:
        """Queue a plain Kafka record. Its key selects the partition, and text is encoded as UTF-8.

        Raises:
            JournalInputError: an argument is invalid, or the handler has already returned.
        """
        self._check_open()
        encoded = tuple((name, text.encode()) for name, text in check_headers(headers).items())
        record = NewRecord(_bytes_of(value, what="value"), _bytes_of(key, what="key"), encoded)
        self.records.setdefault((check_topic(topic), None), []).append(record)


def _bytes_of(value: object, *, what: str) -> bytes | None:
    if isinstance(value, str):
        return check_text(f"a record's {what}", value).encode()
    if isinstance(value, bytes | None):
        return value
    raise JournalInputError(
        f"a record's {what} must be bytes, a str or None, not {type(value).__name__}",
        hint="encode it first, for example with json.dumps",
    )
