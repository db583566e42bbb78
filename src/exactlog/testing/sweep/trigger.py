"""Counts a worker's write requests, and applies a case's fault to one of them."""

import signal
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any, Final

from exactlog.broker.faults.request_names import TopicKey, names_of
from exactlog.testing.faults import Faults
from exactlog.testing.sweep.cases import ERROR_BY_REQUEST, Case
from exactlog.testing.sweep.timeline import Timeline, now_s
from exactlog.testing.sweep.worker import Worker

_SIGNALS: Final = {"kill_before": signal.SIGKILL, "kill_after": signal.SIGKILL, "freeze": signal.SIGSTOP}
_EFFECTS: Final = {
    "lost_response": "the broker executes {request}, but its response is lost",
    "error": "the broker rejects {request} with {error}",
    "kill_before": "{worker} is killed, and the broker does not execute {request}",
    "kill_after": "the broker executes {request}, and {worker} is killed before the response",
    "freeze": "{worker} is frozen, and the broker does not execute {request}",
}


class Trigger:
    """The fault of one case. Its callbacks run on the broker's thread, before the broker executes a request.

    Attributes:
        target: the worker that the fault may strike, or None while one is being stopped.
        frozen: the worker that the fault froze, until the sweep takes it.
        awaits_retry: the worker has yet to repeat the request that was struck.
    """

    def __init__(self, case: Case | None, timeline: Timeline, topic_name: Callable[[TopicKey], str]) -> None:
        self._topic_name = topic_name
        self._case = case
        self._timeline = timeline
        self.counts: Counter[str] = Counter()
        self.target: Worker | None = None
        self.frozen: Worker | None = None
        self.has_struck = False
        self.awaits_retry = False
        self.last_produce_s = 0.0

    @contextmanager
    def armed(self, faults: Faults) -> Iterator[None]:
        with ExitStack() as added:
            for request in ERROR_BY_REQUEST:
                added.enter_context(faults.delay(request, 0, when=partial(self._count, request)))
            if (case := self._case) is not None:
                strike = partial(self._strike, case)
                if case.fault == "error":
                    added.enter_context(faults.fail(case.request, ERROR_BY_REQUEST[case.request], when=strike))
                elif case.fault in {"lost_response", "kill_after"}:
                    added.enter_context(faults.drop_response(case.request, when=strike))
                else:
                    added.enter_context(faults.drop(case.request, when=strike))
            yield

    def _count(self, name: str, request: Any) -> bool:  # noqa: ANN401  one of the write requests
        self.counts[name] += 1
        if name == "Produce":
            self.last_produce_s = now_s()
        if self._case is not None and name == self._case.request:
            self.awaits_retry = False
        self._timeline.add_detail("request", f"{name} {self.counts[name]}: {_subject(name, request, self._topic_name)}")
        return False

    def _strike(self, case: Case, _request: object) -> bool:
        worker = self.target
        if worker is None or self.counts[case.request] != case.occurrence:
            return False
        if case.fault in _SIGNALS:
            worker.send_signal(_SIGNALS[case.fault])
        request = f"{case.request} {case.occurrence}"
        effect = _EFFECTS[case.fault].format(worker=worker.name, request=request, error=ERROR_BY_REQUEST[case.request])
        self._timeline.add_step(f"FAULT: {effect}")
        self.has_struck = True
        self.awaits_retry = case.fault == "lost_response"
        if case.fault == "freeze":
            self.frozen = worker
        return True


def _subject(name: str, request: Any, topic_name: Callable[[TopicKey], str]) -> str:  # noqa: ANN401
    if name == "EndTxn":
        return "commit" if request.committed else "abort"
    if name.endswith("OffsetCommit"):
        return ", ".join(
            f"{topic_name(topic.name or topic.topic_id)}-{each.partition_index} to offset {each.committed_offset}"
            for topic in request.topics
            for each in topic.partitions
        )
    names = names_of(request)
    return ", ".join(sorted(f"{topic_name(topic)}-{index}" for topic, index in names.partitions) or names.groups)
