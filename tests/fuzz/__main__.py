"""Runs the fuzz targets with atheris: `make fuzz`, or `make fuzz ARGS='--seconds 30 sasl'`."""

import argparse
import gc
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import FunctionType

from exactlog.core.record.record_scan import IS_COMPILED
from tests.fuzz.targets import TARGETS

INPUT_BYTES_MAX = 4096
INPUT_SECONDS_MAX = 25


def fuzz(name: str, directory: Path, seconds: int) -> None:
    """Fuzz one target in this process. libFuzzer ends the process."""
    import atheris

    target, corpus = TARGETS[name], directory / "corpus"
    corpus.mkdir(exist_ok=True)
    for number, seed in enumerate(target.seeds()):
        (corpus / f"seed-{number}").write_bytes(seed)
        target.run(seed)  # generates the request decoders, which an import hook would not see
    for function in [found for found in gc.get_objects() if isinstance(found, FunctionType)]:
        if re.search(r"exactlog/core/|^<decode ", function.__code__.co_filename):
            atheris.instrument_func(function)
    flags = [f"-max_total_time={seconds}", f"-max_len={INPUT_BYTES_MAX}", f"-timeout={INPUT_SECONDS_MAX}"]
    flags += [f"-artifact_prefix={directory}/", "-print_final_stats=1"]
    atheris.Setup([name, *flags, str(corpus)], target.run)
    atheris.Fuzz()


def run_in_child(name: str, options: argparse.Namespace) -> bool:
    """Fuzz one target in a child process, print its result, and return whether it found nothing."""
    log = options.directory / name / "log"
    log.parent.mkdir(parents=True, exist_ok=True)
    command = [sys.executable, "-m", "tests.fuzz", "--child", name]
    command += ["--seconds", str(options.seconds), "--directory", str(options.directory)]
    with log.open("wb") as output:
        code = subprocess.run(command, stdout=output, stderr=output, check=False).returncode
    executions = re.findall(rb"number_of_executed_units: (\d+)", log.read_bytes()) or [b"0"]
    print(f"{name:<15} {int(executions[-1]):>12,} executions  {f'FAILED, see {log}' if code else 'ok'}", flush=True)
    return code == 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="make fuzz", description=__doc__)
    parser.add_argument("targets", nargs="*", metavar="TARGET", help=f"{', '.join(TARGETS)}; the default is all")
    parser.add_argument("--seconds", type=int, default=300, help="time for each target")
    parser.add_argument("--jobs", type=int, default=2, help="targets that run concurrently")
    parser.add_argument("--directory", type=Path, default=Path(".cache/fuzz"), help="for corpora, logs and findings")
    parser.add_argument("--child", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    names = options.targets or list(TARGETS)
    if unknown := [name for name in names if name not in TARGETS]:
        parser.error(f"there is no target {unknown[0]}; the targets are {', '.join(TARGETS)}")
    if options.child:
        fuzz(names[0], options.directory / names[0], options.seconds)
    if "record-batch" in names and not IS_COMPILED:
        print("The record scanner is not compiled, so its two forms are not compared. Run `make compile`.")
    with ThreadPoolExecutor(options.jobs) as pool:
        results = list(pool.map(lambda name: run_in_child(name, options), names))
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
