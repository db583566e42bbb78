"""Lets only one worker read, if a group merges several topics into a database.

Such workers take turns in the database, so a second one adds no speed. It would only get a price while the first gets
the usage. So a worker *stands by*: it joins only when the group has no *rival*, which is a member with the same topics.
The group expels a dead or hung member as usual, so no lease is needed.

A description of the group has no subscriptions, and a rebalance hides the assignments. So each consumer's client id
ends with a checksum of its topics.

Two workers can still join together. The one with the higher member id then leaves, and the other handles nothing until
it has all partitions. The group and the positions still do all fencing, so a mistake here costs order, but never data.
"""

import logging
from collections.abc import Callable
from math import inf
from time import monotonic
from typing import Any, Final

from exactlog.eos.processing.group.clients import ClientPair
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.runtime.admin import TopicAdmin
from exactlog.eos.runtime.interruptions import RestartNeededError

_logger = logging.getLogger("exactlog.eos")

_CHECK_INTERVAL_S: Final = 0.2


class Standby:
    """The checks of one pair of clients. They do nothing unless the job merges topics into a database."""

    def __init__(self, job: ProcessorJob, admin: TopicAdmin, clients: ClientPair) -> None:
        self._job = job
        self._admin = admin
        self._clients = clients
        self._mark = job.standby_mark if job.is_merged else ""
        self._check_at: float | None = None
        # The consumer protocol reports no empty first assignment, so such a member looks for rivals until it gets one.
        self._spare_check_at = 0.0 if self._mark and not clients.is_classic else inf

    def wait(self, is_over: Callable[[], bool]) -> bool:
        """Return True when the worker may join, or False if its run is over first."""
        job = self._job
        name = job.options.settings.consumer.get("group.instance.id")
        try:
            while self._mark and (rivals := self._rivals(self._admin.describe_group(job.options.group))):
                if name is not None and all(each.group_instance_id == name for each in rivals):
                    break  # it replaces its predecessor
                if job.waits.standby is None:
                    _logger.info("%s stands by, because another worker reads its topics.", job.waits.worker)
                job.waits.standby = "its turn; it stands by while another worker reads its topics"
                job.waits.stall.note_progress()
                self._clients.serve_callbacks()
                self._clients.consumer.poll(0)  # it has no records yet, but queues statistics and token requests
                job.certificates.check()
                job.pause(_CHECK_INTERVAL_S)
                if job.is_stopping or is_over():
                    return False
            return True
        finally:
            job.waits.standby = None

    def note_rebalance(self) -> None:
        self._check_at = 0.0 if self._mark else None
        self._spare_check_at = inf

    def may_handle(self) -> bool:
        """Return whether the last rebalance has left this worker in charge. Raises `RestartNeededError`."""
        if monotonic() >= self._spare_check_at:
            self._spare_check_at = monotonic() + _CHECK_INTERVAL_S
            self._yield_to_rivals()
        if self._check_at is None or monotonic() < self._check_at:
            return self._check_at is None
        self._check_at = monotonic() + _CHECK_INTERVAL_S
        group, rival_ids = self._yield_to_rivals()
        if rival_ids or (group is not None and len(group.members) <= 1 and not self._has_all_partitions(group)):
            self._job.waits.begin("rival", "a rebalance that gives it all partitions", is_logged=False)
            return False
        self._job.waits.end("rival")
        self._check_at = None
        return True

    def _yield_to_rivals(self) -> tuple[Any, set[str]]:
        """Raise `RestartNeededError` if a rival has a lower member id. Otherwise return the group and the rivals."""
        group, own_id = self._admin.describe_group(self._job.options.group), self._clients.consumer.memberid()
        rival_ids = {each.member_id for each in self._rivals(group)} - {own_id}
        if own_id and rival_ids and min(rival_ids) < own_id:
            raise RestartNeededError("another worker has joined at the same time, so this one stands by")
        return group, rival_ids

    def _rivals(self, group: Any) -> list[Any]:  # noqa: ANN401  a ConsumerGroupDescription, or None
        return [] if group is None else [each for each in group.members if each.client_id.endswith(self._mark)]

    def _has_all_partitions(self, group: Any) -> bool:  # noqa: ANN401
        """Return whether a group's only member has served the rebalance that followed the last one's departure."""
        count = sum(len(each.assignment.topic_partitions) for each in group.members)
        return bool(group.state.name == "STABLE" and count == len(self._clients.consumer.assignment()))
