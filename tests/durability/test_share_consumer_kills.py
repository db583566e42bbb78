"""Real share consumers finish every record while workers, the broker or a cluster's leader are killed."""

import json
import signal
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

from demo.served_broker import ServedBroker
from exactlog.cli.main import main
from exactlog.core.group.share.poll_limit import PollLimit
from exactlog.testing import Broker, Cluster
from tests.peers.apache_kafka import KAFKA_VERSION
from tests.peers.gate import skip_without_peer
from tests.peers.go_programs import build_go_program
from tests.peers.java_programs import java_share_worker
from tests.support.job_queues import JobQueue
from tests.support.raw_client import RawClient, batch_of
from tests.support.raw_shares import ShareMember, alter_share_offsets
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

RECORDS = 1_500


@pytest.fixture(params=["confluent-kafka", pytest.param("java", marks=pytest.mark.peer)])
def command(request):
    if request.param == "confluent-kafka":
        return [sys.executable, "-m", "tests.support.share_worker"]
    with skip_without_peer():
        return java_share_worker(KAFKA_VERSION)


@pytest.fixture(params=["broker", "leader"])
def server(request, tmp_path):
    """Yield the bootstrap servers, a function that returns the serving address, and one that kills and restarts it."""
    if request.param == "broker":
        with ServedBroker(tmp_path / "data", log=tmp_path / "broker.log") as broker:
            yield broker.address, lambda: broker.address, lambda: (broker.kill(), broker.start())
        return

    def fail_over():
        cluster.wait_in_sync()
        old = cluster.leader
        cluster.kill(old)
        assert cluster.leader != old
        cluster.restart(old)

    with Cluster() as cluster:
        yield cluster.bootstrap_servers, lambda: cluster.address(cluster.leader), fail_over


def test_no_record_is_lost_locked_twice_or_delivered_after_its_confirmation(command, server, tmp_path):
    bootstrap, address, kill_server = server
    history = tmp_path / "history"  # all processes append to it, which orders their events

    def connect():
        return RawClient(int(address().rpartition(":")[2]))

    def start_worker():
        worker = stack.enter_context(subprocess.Popen([*command, bootstrap, probe.group, "jobs"], stdout=output))
        stack.callback(worker.kill)
        return worker

    def wait_for_progress():
        before = history.read_text().count("confirmed")
        wait_until(lambda: history.read_text().count("confirmed") > before + 60)

    with connect() as raw:
        probe = ShareMember(raw, raw.create_topic("jobs", retention_ms=-1))
        raw.ask(alter_share_offsets(probe.group, probe.topic, 0), 0)
        for _ in range(RECORDS // 5):
            raw.produce(probe.topic, batch_of(*[b"job"] * 5))
    with history.open("ab", buffering=0) as output, ExitStack() as stack:
        workers = [start_worker() for _ in range(3)]
        for number in range(2):
            wait_for_progress()
            workers[number].send_signal(signal.SIGSTOP)  # so that it reports nothing after the next line
            output.write(b"worker-killed 0 0\n")
            workers[number].kill()

            workers[number] = start_worker()
            wait_for_progress()
            output.write(b"server-killed 0 0\n")
            kill_server()
            output.write(b"server-started 0 0\n")
        with connect() as probe.raw:
            wait_until(lambda: probe.progress() == (RECORDS, 0))
        assert [worker.poll() for worker in workers] == [None] * 3

    check([line.split() for line in history.read_text().splitlines()])


def check(events):
    kills = 0
    is_restarting = False
    kills_at_delivery = {}
    confirmed = set()
    for event, offset, _ in events:
        kills += event.endswith("killed")
        if event.startswith("server"):
            is_restarting = event == "server-killed"
        elif event == "got":
            assert offset not in confirmed, f"{offset} was delivered after its confirmation"
            assert kills_at_delivery.get(offset, -1) < kills, f"{offset} was delivered twice without a kill"
            kills_at_delivery[offset] = kills - is_restarting
        elif event == "confirmed":
            assert offset not in confirmed, f"two workers held {offset}"
            confirmed.add(offset)
    assert {int(offset) for event, offset, _ in events if event == "done"} == set(range(RECORDS))
    assert Counter(event for event, *_ in events)["got"] > RECORDS, "no kill interrupted a delivery"


JOBS = 10_000
KINDS = {5_000: "fatal"} | {
    number: kind
    for first, kind in ((7, "slow"), (33, "invalid"), (61, "failing"))
    for number in range(first, JOBS, 100)
}
POISONED = {number for number, kind in KINDS.items() if kind != "slow"}


@pytest.fixture(
    params=["confluent-kafka", *(pytest.param(name, marks=pytest.mark.peer) for name in ("java", "franz-go"))]
)
def job_command(request):
    if request.param == "confluent-kafka":
        return [sys.executable, "-m", "tests.support.job_worker"]
    with skip_without_peer():
        if request.param == "java":
            return java_share_worker(KAFKA_VERSION, "JobWorker")
        return [build_go_program(Path(__file__).parents[1] / "peers" / "go" / "jobworker")]


class Supervisor(ExitStack):
    """Runs two workers, and replaces one that has ended whenever the test waits."""

    def __init__(self, command, history):
        super().__init__()
        self._command = command
        self._history = history
        self.workers = [self._start(), self._start()]

    def _start(self):
        with self._history.open("ab") as output:
            worker = self.enter_context(subprocess.Popen(self._command, stdout=output))
        self.callback(worker.kill)
        return worker

    def done(self):
        lines = self._history.read_text().split("\n")[:-1]
        return {int(line.split()[1]) for line in lines}

    def wait_until(self, condition):
        def check():
            self.workers = [each if each.poll() is None else self._start() for each in self.workers]
            return condition()

        wait_until(check)

    def wait_for_jobs(self, count):
        self.wait_until(lambda: len(self.done()) >= count)


@pytest.mark.timeout(600, func_only=True)  # the first run also builds a worker
def test_each_job_is_done_or_has_one_dead_letter_and_a_redrive_finishes_the_rest(job_command, server, tmp_path, capsys):
    bootstrap, address, kill_server = server
    fixed = tmp_path / "fixed"

    def connect():
        return RawClient(int(address().rpartition(":")[2]))

    def run(*arguments):
        assert main([*arguments, "-b", bootstrap, "-o", "jsonl"]) == 0
        return [json.loads(line) for line in capsys.readouterr().out.splitlines()]

    with connect() as raw:
        settings = {"share.acquire.mode": "record_limit", "share.retry.backoff.ms": 50, "share.delivery.count.limit": 3}
        queue = JobQueue(None, raw, settings)
        for first in range(0, JOBS, 100):
            queue.add(*[f"{KINDS.get(number, 'quick')} {number}".encode() for number in range(first, first + 100)])
    with Supervisor([*job_command, bootstrap, queue.group, queue.topic.name, fixed], tmp_path / "history") as pool:
        for thousands in range(1, 10):
            pool.wait_for_jobs(thousands * 1_000)
            if thousands in (1, 6):
                pool.workers[0].kill()
            elif thousands in (3, 8):
                kill_server()
        with connect() as queue.raw:
            pool.wait_until(lambda: queue.progress() == (JOBS, 0))
            dead = [int(row["value"].split()[1]) for row in run("consume", queue.letter_topic.name)]
            totals = queue.details()
            assert len(dead) == len(set(dead)) == totals.rejected + totals.exhausted
            assert set(dead) >= POISONED
            assert pool.done() | set(dead) == set(range(JOBS))

            fixed.touch()
            assert [run("group", "redrive", queue.group)[0]["resent"] for _ in range(2)] == [len(dead), 0]
            pool.wait_until(lambda: queue.progress()[1] == 0)
            assert pool.done() == set(range(JOBS))


@pytest.mark.timeout(600, func_only=True)  # the first run also builds a worker
def test_polls_of_each_client_return_to_their_size_after_an_expired_lock(job_command, tmp_path, monkeypatch):
    def note_size(limit, count, *, is_full):
        if (poll := begin(limit, count, is_full=is_full)) is not None:
            limited.append(count)
        return poll

    def add_jobs(kind, numbers):
        raw.produce(topic, batch_of(*(f"{kind} {number}".encode() for number in numbers)))

    limited, begin = [], PollLimit.begin
    monkeypatch.setattr(PollLimit, "begin", note_size)
    with Broker() as broker, RawClient(broker.port) as raw:
        topic = raw.create_topic("jobs")
        add_jobs("slow", range(100))
        command = [*job_command, broker.bootstrap_servers, "workers", "jobs", tmp_path / "fixed"]
        with Supervisor(command, tmp_path / "history") as workers:
            workers.wait_for_jobs(1)
            broker.clock.advance_ms(30_000)
            add_jobs("quick", range(100, 300))
            workers.wait_for_jobs(300)

    assert (limited[0], max(limited)) == (1, 10)
