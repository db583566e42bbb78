"""A subscription to an application's notification log."""

import logging
import time
from collections.abc import Callable, Sequence
from typing import Final

from eventsourcing.persistence import (
    ApplicationRecorder,
    ListenNotifySubscription,
    Notification,
    OperationalError,
    ShutDown,
)

from exactlog.journal.eventsourcing.recorded_topic import NOTIFICATIONS, RecordedTopic

_log = logging.getLogger(__name__)

_RETRY_PAUSE_S: Final = 0.5


class JournalSubscription(ListenNotifySubscription[ApplicationRecorder]):
    """Yields existing and new notifications indefinitely. It queries again after every commit to the partition.

    Args:
        recorder: the recorder to read from.
        recorded: its topic.
        gt: deliver only notifications with higher ids.
        topics: deliver only events of these topics. Empty means all.
    """

    def __init__(
        self,
        recorder: ApplicationRecorder,
        recorded: RecordedTopic,
        *,
        gt: int | None = None,
        topics: Sequence[str] = (),
    ) -> None:
        self._end_calls: Callable[[], None] | None = None
        super().__init__(recorder=recorder, gt=gt, topics=topics)  # starts the reading thread
        self._end_calls = recorded.call_on_commits(NOTIFICATIONS, self._has_been_notified.set)
        if self._has_been_stopped:
            self._end_calls()

    def _pull(self) -> None:
        """Queue the new notifications. The position also advances over filtered ones, so they are read only once."""
        while not self._has_been_stopped:
            self._has_been_notified.clear()
            found = self._select()
            wanted = [notification for notification in found if not self._topics or notification.topic in self._topics]
            if wanted:
                try:
                    self._notifications_queue.put(wanted)
                except ShutDown:
                    break
            if found:
                self._last_notification_id = found[-1].id
            if len(found) < self._select_limit:
                break

    def _select(self) -> Sequence[Notification]:
        """Return the next notifications. A temporary failure, such as a dead writer's transaction, is waited out."""
        while not self._has_been_stopped:
            try:
                return self._recorder.select_notifications(
                    start=self._last_notification_id or 0, limit=self._select_limit, inclusive_of_start=False
                )
            except OperationalError as error:
                _log.warning("the subscription will read again: %s", error)
                time.sleep(_RETRY_PAUSE_S)
        return ()

    def stop(self) -> None:
        """End the iteration."""
        super().stop()
        if self._end_calls is not None:
            self._end_calls()
