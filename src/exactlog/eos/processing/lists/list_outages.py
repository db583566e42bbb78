"""Shortens a batch handler's list while it meets an outage, because the list's length may be the cause.

A request for 1,000 records can time out where one for 250 succeeds. But a service that is down, or that limits the rate
of requests, raises the same error at any length, and short lists would then waste its few requests. So:

1. A length is repeated until the pauses between its calls have grown to seconds. Only then is it halved, step by step.
2. After a shorter list has succeeded, the next one has the full length again, because the outage may simply have ended.
3. If that fails, the shorter length is tried. If it succeeds immediately, the length is the cause. It is then kept, and
   twice that length is tried at growing intervals. If it fails too, the search starts again.
"""

import logging
from dataclasses import dataclass
from typing import Final

from exactlog.eos.consumer_state import PartitionKey

_logger = logging.getLogger("exactlog.eos")

_CALLS_AT_FIRST_LENGTH: Final = 6
"""They span 3 s, which outlasts a limit of one request a second."""
_CALLS_AT_FIRST_LENGTH_MAX: Final = 100
_CALLS_AT_SHORTER_LENGTH: Final = 2
_PROBE_INTERVAL_MAX: Final = 128


@dataclass
class _Search:
    """The state of one partition.

    Attributes:
        limit: the longest next list.
        failures: the number of calls in a row that have met an outage.
        failed_length: the length of the last of them.
        good_length: the longest list that has succeeded where a longer one had failed, or 0.
        probe_interval: the number of lists between two tries of a longer one. It is 0 unless the length is the cause.
        lists_until_probe: how many of those remain.
    """

    limit: int
    failures: int = 0
    failed_length: int = 0
    good_length: int = 0
    probe_interval: int = 0
    lists_until_probe: int = 0


class ListOutages:
    """The lengths of the partitions whose lists have met an outage."""

    def __init__(self, records_max: int) -> None:
        self._records_max = records_max
        self._searches: dict[PartitionKey, _Search] = {}
        self._first_calls = _CALLS_AT_FIRST_LENGTH
        self._has_logged = False

    def limit(self, partition: PartitionKey) -> int:
        search = self._searches.get(partition)
        return self._records_max if search is None else search.limit

    def note_outage(self, partition: PartitionKey, length: int) -> None:
        search = self._searches.setdefault(partition, _Search(self._records_max))
        search.failures += 1
        search.failed_length = length
        if search.good_length and search.failures == 1:
            search.limit = search.good_length
        elif search.good_length:
            self._searches[partition] = _Search(self._records_max, search.failures, length)
        elif search.failures >= self._first_calls and search.failures % _CALLS_AT_SHORTER_LENGTH == 0:
            search.limit = max(length // 2, 1)

    def note_success(self, partition: PartitionKey, length: int) -> None:
        search = self._searches.pop(partition, None)
        # Partitions share a service's rate, so one can fail many times while lists of its length succeed in others.
        self._searches = {
            key: other for key, other in self._searches.items() if other.good_length or other.failed_length > length
        }
        if search is None:
            return
        if length == search.failed_length == self._records_max:
            # A full list has only had to wait, as when several workers share a rate. So the next may wait longer.
            self._first_calls = min(max(self._first_calls, 4 * search.failures), _CALLS_AT_FIRST_LENGTH_MAX)
        if search.failures and length < search.failed_length:
            if search.good_length:
                search.probe_interval = min(2 * search.probe_interval or 1, _PROBE_INTERVAL_MAX)
                search.lists_until_probe = search.probe_interval
                self._log_cause(search, length)
        elif search.good_length and length < self._records_max:
            search.lists_until_probe -= 1
        else:
            return
        search.failures = 0
        search.good_length = max(search.good_length, length)
        if search.lists_until_probe > 0:
            search.limit = search.good_length
        else:
            search.limit = 2 * search.good_length if search.probe_interval else self._records_max
        self._searches[partition] = search

    def _log_cause(self, search: _Search, length: int) -> None:
        if not self._has_logged:
            self._has_logged = True
            _logger.warning(
                "A list of %d records has met an outage, and one of %d has not, so the handler gets shorter lists. To "
                "avoid the failed calls, lower batch_records_max.",
                *(search.failed_length, length),
            )
