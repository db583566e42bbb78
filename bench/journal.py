"""Benchmark event journals on each broker, against the `eventsourcing` library on SQLite.

It measures appends, recovery by each read path, replication to SQLite and consumer costs, one broker at a time.
--markdown writes the results to bench/RESULTS.md.
"""

import argparse
import asyncio
import statistics
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from bench.journal_cases import QUICK, Sizes, measure_journals
from bench.report import Table, cell, describe_machine, put_table
from bench.run import PAGE
from bench.systems import KAFKA, KAFKA_HEAP
from demo.served_broker import ServedBroker
from tests.peers import PROJECT, PeerMissingError
from tests.peers.apache_kafka import ApacheKafka, kafka_jars

Log = Callable[[Path], AbstractContextManager[str]]
"""Starts a broker that may use the given folder, and yields its URL."""

Numbers = defaultdict[str, defaultdict[str, list[float]]]


@contextmanager
def exactlog(folder: Path) -> Iterator[str]:
    """Run exactlog as a process with default settings, which sync before acknowledging."""
    with ServedBroker(folder / "data", log=folder / "broker.log") as broker:
        yield f"kafka://{broker.address}"


@contextmanager
def apache_kafka(_folder: Path, *, flushes: bool = False) -> Iterator[str]:
    """Run Apache Kafka with its defaults, which do not sync, or with a sync for every append."""
    properties = {"log.flush.interval.messages": "1"} if flushes else {}
    with ApacheKafka(heap=KAFKA_HEAP, properties=properties) as broker:
        yield f"kafka://{broker.bootstrap_servers}"


EXACTLOG: Final = "exactlog, commit"
FLUSHING_KAFKA: Final = f"{KAFKA.name}, flushing"
ON_SQLITE: Final = "eventsourcing, SQLite"
ON_EXACTLOG: Final = "eventsourcing, exactlog"

COLUMNS: Final = (KAFKA.name, FLUSHING_KAFKA, EXACTLOG, ON_EXACTLOG, ON_SQLITE)
LOGS: Final[Mapping[str, Log]] = {
    EXACTLOG: exactlog,
    KAFKA.name: apache_kafka,
    FLUSHING_KAFKA: partial(apache_kafka, flushes=True),
}


def main() -> int:
    arguments = parse_arguments()
    logs = {EXACTLOG: exactlog} if arguments.no_peer else LOGS
    try:
        if not arguments.no_peer:
            kafka_jars()
    except PeerMissingError as missing:
        print(f"bench: {missing}; --no-peer measures exactlog alone", file=sys.stderr)
        return 1
    numbers: Numbers = defaultdict(lambda: defaultdict(list))
    machine = describe_machine()
    for repetition in range(arguments.repeat):
        turn = repetition % len(logs)
        names = [*list(logs)[turn:], *list(logs)[:turn]]
        measure({name: logs[name] for name in names}, numbers, QUICK if arguments.quick else Sizes())
    table = markdown(numbers)
    print(table)
    if arguments.markdown:
        put_table(PAGE, table, table=Table.JOURNAL, machine=machine, repetitions=arguments.repeat)
    return 0


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--repeat", type=int, default=1, metavar="N", help="repetitions (default 1)")
    parser.add_argument("--quick", action="store_true", help="use tiny sizes, as a smoke test")
    parser.add_argument("--no-peer", action="store_true", help="skip Apache Kafka")
    parser.add_argument("--markdown", action="store_true", help=f"write the table into {PAGE.relative_to(PROJECT)}")
    return parser.parse_args()


def measure(logs: Mapping[str, Log], numbers: Numbers, sizes: Sizes) -> None:
    """Measure each broker in turn, and then the `eventsourcing` library if it is installed."""
    for name, start in logs.items():
        with tempfile.TemporaryDirectory(prefix="exactlog-bench-") as folder, start(Path(folder)) as url:
            asyncio.run(measure_journals(url, Path(folder), partial(record_number, numbers, name), sizes))
    if find_spec("eventsourcing") is None:
        hint = "run pip install '.[eventsourcing]' in a clone of exactlog"
        print(f"bench: skipping the eventsourcing library, which is not installed: {hint}", file=sys.stderr)
        return
    from bench.recorders import measure_recorder  # noqa: PLC0415  it needs the library

    with tempfile.TemporaryDirectory(prefix="exactlog-bench-") as folder:
        env = {"PERSISTENCE_MODULE": "eventsourcing.sqlite", "SQLITE_DBNAME": f"{folder}/events.sqlite"}
        measure_recorder(env, partial(record_number, numbers, ON_SQLITE), sizes)
    with tempfile.TemporaryDirectory(prefix="exactlog-bench-") as folder, exactlog(Path(folder)) as url:
        store = f"sqlite:///{folder}/journals.sqlite"
        env = {"PERSISTENCE_MODULE": "exactlog.journal.eventsourcing", "EXACTLOG_URL": url, "EXACTLOG_STORE_URL": store}
        measure_recorder(env, partial(record_number, numbers, ON_EXACTLOG), sizes)


def record_number(numbers: Numbers, name: str, what: str, number: float) -> None:
    """Record and print one measurement."""
    numbers[what][name].append(number)
    print(f"  {what:<72} {name:<28} {number:>10,.1f}", file=sys.stderr)


def markdown(numbers: Numbers) -> str:
    """Return a table with one column per system, showing each median and its ratio to Apache Kafka."""
    names = [name for name in COLUMNS if any(name in of_system for of_system in numbers.values())]
    lines = [f"|  | {' | '.join(names)} |", f"| --- {'| ---: ' * len(names)}|"]
    for what, of_system in numbers.items():
        medians = {name: statistics.median(found) for name, found in of_system.items()}
        peer = medians.get(KAFKA.name)
        cells = [cell(medians.get(name), None if name == KAFKA.name else peer) for name in names]
        lines.append(f"| {what} | {' | '.join(cells)} |")
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
