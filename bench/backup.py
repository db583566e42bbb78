"""Benchmark transactions during a backup as a ratio to none, and a restore as a ratio to `cp` and `sync`.

Both brokers run on this machine and take turns under the same load. Each figure is the median of the repetitions.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from uuid import uuid4

from confluent_kafka import Producer

from bench.transactions import NO_END, TransactionCase, run_loadgen
from demo.served_broker import ServedBroker
from tests.peers import PROJECT
from tests.peers.go_programs import build_go_program

CASES = (TransactionCase("raw", "TV2", 50, 4), TransactionCase("franz-go", "TV2", 1, 1))
MIB = 1024 * 1024
RECORD_BYTES = 64 * 1024
INTERVAL_MS = 1_000
"""Ten times as many cuts as by default, so that every short run has several."""

# Runs the command line, and then prints its own peak memory. A child's `ru_maxrss` would include this process's.
MEASURED = """
import sys
from exactlog.cli.main import main
from tests.support.memory_peak import peak_bytes
code = main(sys.argv[1:])
print("peak", peak_bytes())
sys.exit(code)
"""


def print_row(name: str, pairs: list[tuple[float, float]], *, digits: int = 0) -> None:
    ratios = [ours / peer for peer, ours in pairs]
    figures = "".join(f"{median(column):>12,.{digits}f}" for column in zip(*pairs, strict=True))
    print(f"{name:<44}{figures}{median(ratios):>7.2f}  {min(ratios):.2f} to {max(ratios):.2f}", flush=True)


def compare_transactions(folder: Path, *, seconds: float, repeat: int) -> None:
    loadgen = build_go_program(PROJECT / "bench" / "loadgen")

    def run(broker: ServedBroker, case: TransactionCase, seconds: float) -> tuple[float, float]:
        """Return the transactions per second, and the broker's processor time for each in microseconds."""
        command = [str(loadgen), "txn", "-broker", broker.address, "-pid", str(broker.ready["pid"]), *case.options]
        command += ["-topic", f"txn-{uuid4().hex}", "-n", str(NO_END), "-max", f"{seconds}s"]
        result = run_loadgen(command, case.name)
        return result["ops_per_s"], result["broker_cpu_s"] * 1e6 / result["ops"]

    options = [f"--set=backup.url={folder / 'live-backup'}", f"--set=backup.interval.ms={INTERVAL_MS}"]
    with ExitStack() as stack:
        plain = stack.enter_context(ServedBroker(folder / "plain", log=folder / "plain.log"))
        backed_up = stack.enter_context(ServedBroker(folder / "live", log=folder / "live.log", options=options))
        for broker in (plain, backed_up):
            run(broker, CASES[0], 0.5)  # warms up
        print(f"{'':<44}{'no backup':>12}{'backup':>12}{'ratio':>7}  range")
        for case in CASES:
            runs = [(run(plain, case, seconds), run(backed_up, case, seconds)) for _ in range(repeat)]
            for index, unit in enumerate(("txn/s", "broker CPU us/txn")):
                print_row(f"{case.name}, {unit}", [(without[index], within[index]) for without, within in runs])
        exactlog("backup", "now", "-b", backed_up.address)  # fails if the backup has not been working


def exactlog(*arguments: object) -> tuple[float, float]:
    """Run a command, and return its duration in seconds and its peak memory in MiB."""
    began = time.perf_counter()
    command = [sys.executable, "-c", MEASURED, *map(str, arguments)]
    output = subprocess.run(command, cwd=PROJECT, stdout=subprocess.PIPE, text=True, check=True).stdout
    return time.perf_counter() - began, int(re.findall(r"^peak (\d+)$", output, re.MULTILINE)[0]) / MIB


def fill(data: Path, size_mib: int) -> None:
    """Append incompressible records to four partitions."""
    value = os.urandom(RECORD_BYTES)
    with ServedBroker(data, log=data.with_suffix(".log"), options=["--set=num.partitions=4"]) as broker:
        producer = Producer({"bootstrap.servers": broker.address, "enable.idempotence": True})
        for number in range(size_mib * MIB // RECORD_BYTES):
            producer.produce("large", value, partition=number % 4)
            if number % 1_024 == 1_023:
                producer.flush()
        producer.flush()


def compare_restore(folder: Path, *, size_mib: int, repeat: int) -> None:
    data, copy = folder / "data", folder / "copy"

    def copy_and_sync() -> float:
        began = time.perf_counter()
        subprocess.run(["cp", "-R", data, copy], check=True)
        os.sync()
        return time.perf_counter() - began

    def restore(backup: Path) -> tuple[float, float]:
        return exactlog("backup", "restore", backup, "--data-dir", copy)

    def clean() -> None:
        shutil.rmtree(copy, ignore_errors=True)
        os.sync()

    peaks = []
    for name, added_mib in (("small", size_mib // 4), ("large", size_mib - size_mib // 4)):
        fill(data, added_mib)
        backup_peak = exactlog("backup", "create", folder / name, "--data-dir", data)[1]
        peaks.append((backup_peak, restore(folder / name)[1]))
        clean()
    pairs = []
    for _ in range(repeat):
        peer_s = copy_and_sync()
        clean()
        pairs.append((peer_s, restore(folder / "large")[0]))
        clean()
    print(f"\n{'':<44}{'cp and sync':>12}{'restore':>12}")
    print_row(f"{size_mib:,} MiB, seconds", pairs, digits=2)
    print(f"\n{'':<44}{f'{size_mib // 4:,} MiB':>12}{f'{size_mib:,} MiB':>12}")
    for index, command in enumerate(("create", "restore")):
        print_row(f"backup {command}, peak memory in MiB", [(peaks[0][index], peaks[1][index])])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=2, help="duration of each run (default 2)")
    parser.add_argument("--repeat", type=int, default=3, metavar="N", help="repetitions (default 3)")
    parser.add_argument("--mib", type=int, default=1_024, help="size of the restored data (default 1024)")
    parser.add_argument("--only", choices=["transactions", "restore"], help="run one of the two parts")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="exactlog-bench-") as folder:
        if arguments.only != "restore":
            compare_transactions(Path(folder), seconds=arguments.seconds, repeat=arguments.repeat)
        if arguments.only != "transactions":
            compare_restore(Path(folder), size_mib=arguments.mib, repeat=arguments.repeat)
    return 0


if __name__ == "__main__":
    sys.exit(main())
