"""Runs the schema parsers in a child process.

A thread would not do. The parsers are Python code that would share the interpreter with the broker, a comparison can
take exponential time and must be stopped, and protoc reports errors on standard error and may abort.
"""

import os
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from typing import Final

import msgspec

from exactlog.concurrency.host_process import standard_popen
from exactlog.core.schemas.limits import CHECK_CPU_S_MAX
from exactlog.core.schemas.rejections import Code, RejectedError, too_large
from exactlog.core.schemas.state import Source
from exactlog.schemas.checks import jobs
from exactlog.type_preparation import prepared

_RESULTS: Final = msgspec.msgpack.Decoder(prepared(jobs.Result))


class SchemaChecker:
    """Parses and compares schemas, one at a time. Its methods block, and any thread may call them.

    The child process starts on first use. Every method raises `RejectedError` for an invalid schema, or if the child
    process fails.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._child: subprocess.Popen[bytes] | None = None
        self._is_closed = False

    def parse(self, source: Source, *, is_strict: bool) -> jobs.Parsed:
        return self._run(jobs.Parse(source, is_strict), jobs.Parsed)

    def compare(self, *, reader: Source, writer: Source, is_reader_new: bool, is_lenient: bool = False) -> list[str]:
        """Return the reasons why `reader` cannot read the data of `writer`."""
        return self._run(jobs.Compare(reader, writer, is_reader_new, is_lenient), jobs.Compared).messages

    def validate(self, source: Source, value: bytes) -> list[str]:
        """Return the reasons why a JSON Schema rejects a value."""
        return self._run(jobs.Validate(source, value), jobs.Compared).messages

    def descriptor(self, source: Source) -> bytes:
        """Return a Protobuf schema as a serialized `FileDescriptorProto`."""
        return self._run(jobs.Describe(source), jobs.Described).descriptor

    def close(self) -> None:
        """End the child process. A call in progress fails."""
        self._is_closed = True
        if (child := self._child) is not None:
            child.kill()
        with self._lock:
            self._reap()

    def _run[Result: (jobs.Parsed, jobs.Compared, jobs.Described)](self, job: jobs.Job, kind: type[Result]) -> Result:
        with self._lock:
            content = self._exchange(job)
            if content is None:
                status = self._reap()
                if status == -signal.SIGPROF:
                    raise too_large(f"checking it takes more than {CHECK_CPU_S_MAX} seconds; simplify it")
                raise RejectedError(Code.STORE_FAILED, f"The schema parser ended with status {status}. Retry.")
        result = _RESULTS.decode(content)
        if isinstance(result, jobs.Failed):
            raise RejectedError(Code(result.code), result.message)
        assert isinstance(result, kind)
        return result

    def _exchange(self, job: jobs.Job) -> bytes | None:
        if self._child is not None and self._child.poll() is not None:
            self._reap()
        if self._is_closed:
            raise RejectedError(Code.STORE_FAILED, "The registry is shutting down. Retry.")
        child = self._child = self._child or _start()
        assert child.stdin is not None
        assert child.stdout is not None
        try:
            jobs.send(child.stdin, job)
        except BrokenPipeError:
            return None
        return jobs.receive(child.stdout)

    def _reap(self) -> int | None:
        child, self._child = self._child, None
        if child is None:
            return None
        with suppress(BrokenPipeError), child:  # closes the pipes and waits
            child.kill()
        return child.wait()


def _start() -> subprocess.Popen[bytes]:
    try:
        return standard_popen()(
            [sys.executable, "-P", "-m", "exactlog.schemas.checks.worker"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))},
            start_new_session=True,  # Ctrl-C must not end it before the broker has finished its requests
        )
    except OSError as error:
        raise RejectedError(Code.STORE_FAILED, f"The schema parser cannot be started: {error}.") from error
