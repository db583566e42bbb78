"""A seeded random workload of writers, copiers and readers, recorded as a history.

    run(Workload(seed=1), system, "history.jsonl")
    report = check.history("history.jsonl")

`system` is the broker under test; use `WireSystem` for a real one. The seed determines every choice that the workers
make. In each turn, several workers send a request before any response is read, so crashes and lost responses hit
requests in flight.
"""

from collections.abc import Sequence
from pathlib import Path
from random import Random

import msgspec

from exactlog.testing.history import Recorder
from exactlog.testing.history_format import Place
from exactlog.testing.workloads.calls import Call, Response, Session, System
from exactlog.testing.workloads.roles import Auditor, Copier, PlainWriter, Reader, TransactionalWriter, take_over
from exactlog.testing.workloads.workers import Pause, Steps

GROUP = "copiers"
INTERNAL = (Place("__consumer_offsets", 0),)


class Workload(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a workload.

    Attributes:
        seed: determines every random choice.
        partition_count: partitions of both the source topic and the copy topic.
        rounds: transactions, batches or polls per worker.
        transactional_writers: the number of writers with their own transactional id.
        idempotent_writers: the number of idempotent writers without transactions.
        plain_writers: the number of writers without a producer id.
        copiers: the number of exactly-once copiers. They divide the partitions among them.
        readers: the number of readers. Every second one uses read_committed.
        lost_answers: the probability that a response is lost.
        patience: the probability that a worker retries after a lost response.
        crashes: the number of broker crashes.
        reads_internal: whether to also read the consumer offsets partition.
        topic: the source topic. The copy topic has the suffix "-copy".
    """

    seed: int
    partition_count: int = 3
    rounds: int = 12
    transactional_writers: int = 3
    idempotent_writers: int = 1
    plain_writers: int = 1
    copiers: int = 1
    readers: int = 2
    lost_answers: float = 0.04
    patience: float = 0.7
    crashes: int = 0
    reads_internal: bool = True
    topic: str = "written"


def run(workload: Workload, system: System, path: str | Path) -> None:
    """Run a workload and write its history. It creates the topics, which must not exist yet."""
    with Recorder(path) as recorder:
        _Run(workload, system, recorder).run()


def audit(
    system: System, recorder: Recorder, partitions: Sequence[Place], *, transactional_ids: Sequence[str] = ()
) -> None:
    """Finish a history that other clients recorded: end their open transactions, then read the partitions in full."""
    auditor = Auditor("auditor", recorder, seed=0, topic_partitions=partitions, groups=[])
    _run_alone(system, take_over(transactional_ids, recorder, seed=0, version=system.transaction_version))
    _run_alone(system, auditor.wait_for_stable_ends(tries_max=100))
    _run_alone(system, auditor.read_all((), ()))


def _run_alone(system: System, steps: Steps[None]) -> None:
    turn = _Turn(steps, system.connect())
    while not turn.is_done:
        turn.begin()
        turn.finish(is_lost=False)
    turn.session.drop()


class _Turn:
    """A worker, its connection and its next call."""

    def __init__(self, steps: Steps[None], session: Session) -> None:
        self.steps = steps
        self.session = session
        self.call: Call | None = None
        self.is_done = False

    def begin(self) -> None:
        """Advance the worker to its next call, and send that call."""
        if self.call is None:
            self._advance(None)
        if self.call is not None:
            self.session.start(self.call)

    def finish(self, *, is_lost: bool) -> None:
        """Pass the response to the worker, or drop the connection first if `is_lost`."""
        if self.call is not None:
            if is_lost:
                self.session.drop()
            self._advance(self.session.finish())

    def _advance(self, response: Response | None) -> None:
        try:
            step = next(self.steps) if self.call is None else self.steps.send(response)
        except StopIteration:
            self.is_done, self.call = True, None
            return
        self.call = None if isinstance(step, Pause) else step


class _Run:
    def __init__(self, workload: Workload, system: System, recorder: Recorder) -> None:
        self._workload = workload
        self._system = system
        self._recorder = recorder
        self._choose = Random(f"{workload.seed} turns")  # noqa: S311  a choice, not a secret
        count = workload.partition_count
        self._source = [Place(workload.topic, index) for index in range(count)]
        self._target = [Place(f"{workload.topic}-copy", index) for index in range(count)]
        self._auditor = Auditor(
            "auditor", recorder, seed=workload.seed, topic_partitions=[*self._source, *self._target], groups=[GROUP]
        )
        self._transactional_ids: list[str] = []

    def run(self) -> None:
        for topic in (self._workload.topic, f"{self._workload.topic}-copy"):
            self._system.create_topic(topic, self._workload.partition_count)
        self._take_turns(self._workers(), crashes=self._workload.crashes)
        _run_alone(
            self._system,
            take_over(
                self._transactional_ids,
                self._recorder,
                seed=self._workload.seed,
                version=self._system.transaction_version,
            ),
        )
        self._read_all()
        if self._workload.crashes:
            self._crash()
            self._read_all()

    def _read_all(self) -> None:
        internal = INTERNAL if self._workload.reads_internal and self._workload.copiers else ()
        _run_alone(self._system, self._auditor.wait_for_stable_ends(tries_max=100))
        _run_alone(self._system, self._auditor.read_all(self._source, internal))

    def _workers(self) -> list[Steps[None]]:
        workload, recorder = self._workload, self._recorder
        seed, version, patience = workload.seed, self._system.transaction_version, workload.patience
        writers = [
            TransactionalWriter(
                f"t{n}", recorder, seed=seed, version=version, topic_partitions=self._source, patience=patience
            )
            for n in range(workload.transactional_writers)
        ]
        plain = [
            PlainWriter(
                f"{'i' if is_idempotent else 'p'}{n}",
                recorder,
                seed=seed,
                version=version,
                topic_partitions=self._source,
                is_idempotent=is_idempotent,
                patience=patience,
            )
            for is_idempotent, count in ((True, workload.idempotent_writers), (False, workload.plain_writers))
            for n in range(count)
        ]
        copiers = [
            Copier(
                f"c{n}",
                recorder,
                seed=seed,
                version=version,
                group=GROUP,
                source=self._source[n :: workload.copiers],
                target=self._target,
                patience=patience,
            )
            for n in range(min(workload.copiers, len(self._source)))
        ]
        readers = [
            Reader(
                f"r{n}", recorder, seed=seed, topic_partitions=[*self._source, *self._target], is_committed=n % 2 == 0
            )
            for n in range(workload.readers)
        ]
        committers: list[TransactionalWriter | Copier] = [*writers, *copiers]
        self._transactional_ids = [worker.transactional_id for worker in committers]
        return [
            *(writer.rounds(workload.rounds) for writer in writers),
            *(writer.rounds(workload.rounds) for writer in plain),
            *(copier.rounds(3 * workload.rounds) for copier in copiers),
            *(reader.rounds(3 * workload.rounds) for reader in readers),
        ]

    def _take_turns(self, workers: Sequence[Steps[None]], *, crashes: int) -> None:
        turns = [_Turn(steps, self._system.connect()) for steps in workers]
        crash_in = self._crash_turns(crashes)
        number = 0
        while left := [turn for turn in turns if not turn.is_done]:
            number += 1
            chosen = self._choose.sample(left, self._choose.randint(1, len(left)))
            for turn in chosen:
                turn.begin()
            if number in crash_in:
                self._crash()
                _run_alone(self._system, self._auditor.read_logs([*self._source, *self._target]))
            self._choose.shuffle(chosen)
            for turn in chosen:
                turn.finish(is_lost=self._choose.random() < self._workload.lost_answers)
        for turn in turns:
            turn.session.drop()

    def _crash_turns(self, crashes: int) -> set[int]:
        # A worker takes about five turns per round, and is chosen for about half of the turns.
        span = max(10, 8 * self._workload.rounds)
        return {self._choose.randint(5, span) for _ in range(crashes)}

    def _crash(self) -> None:
        self._recorder.note("the broker crashes and restarts")
        self._system.crash()
