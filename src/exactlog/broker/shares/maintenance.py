"""Starts the background tasks of share groups. A broker without share groups never loads their code."""

from typing import TYPE_CHECKING, Final
from uuid import UUID

from exactlog.broker.services import BrokerServices

if TYPE_CHECKING:
    from exactlog.broker.shares.tasks import ShareTasks

CHECK_INTERVAL_MS: Final = 5_000


class ShareMaintenance:
    """Runs from `start` to `stop`, on a broker that coordinates groups."""

    def __init__(self, broker: BrokerServices) -> None:
        self._broker = broker
        self._tasks: ShareTasks | None = None

    def start(self) -> None:
        """Resume the dead letters that the previous run left, even if no client asks for a group."""
        self._broker.groups.share_sessions.failures.on_letters_due = self._start_writer
        if any(topic.config.errors_deadletterqueue_group_enable for topic in self._broker.topics.topics()):
            self._load().start_check()
        self._broker.timers.set(self, CHECK_INTERVAL_MS, self._check)

    def stop(self) -> None:
        self._broker.timers.cancel(self)
        if self._tasks is not None:
            self._tasks.stop()

    def _start_writer(self, share_partition: tuple[str, UUID, int]) -> None:
        self._load().start_writer(share_partition)

    def _check(self) -> None:
        self._broker.timers.set(self, CHECK_INTERVAL_MS, self._check)
        if any(runner.machine.shares is not None for runner in self._broker.groups.runners()):
            self._load().start_check()

    def _load(self) -> "ShareTasks":
        if self._tasks is None:
            from exactlog.broker.shares.tasks import ShareTasks  # noqa: PLC0415  startup does not load it

            self._tasks = ShareTasks(self._broker)
        return self._tasks
