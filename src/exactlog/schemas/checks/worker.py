"""The child process of `SchemaChecker`. It ends when its input is closed, or when one job takes too long."""

import hashlib
import importlib
import signal
import sys
import traceback
from typing import Final, Protocol, assert_never, cast

import msgspec

from exactlog.core.schemas.limits import CHECK_CPU_S_MAX, MESSAGES_MAX
from exactlog.core.schemas.rejections import Code, RejectedError, too_large
from exactlog.core.schemas.state import Source
from exactlog.schemas.checks import jobs
from exactlog.schemas.checks.roles import Roles
from exactlog.type_preparation import prepared

_MODULES: Final = {"AVRO": "avro_rules", "JSON": "json_rules", "PROTOBUF": "protobuf_rules"}
_RECURSION_MAX: Final = 3_000
_MESSAGE_LENGTH_MAX: Final = 1_000


class _Rules(Protocol):
    """The functions of each schema type's module. It is imported on first use."""

    def parse(self, source: Source, *, is_strict: bool) -> tuple[str, bytes]:
        """Return the text to store, and a canonical form."""

    def compare(self, reader: Source, writer: Source, roles: Roles) -> list[str]: ...

    def describe(self, source: Source) -> bytes:
        """Only Protobuf has this."""


def _execute(job: jobs.Job) -> jobs.Result:
    schema = (job.reader if isinstance(job, jobs.Compare) else job.source).schema
    rules = cast("_Rules", importlib.import_module(f"exactlog.schemas.checks.{_MODULES[schema.type]}"))
    signal.setitimer(signal.ITIMER_PROF, CHECK_CPU_S_MAX)  # processor time, so a busy machine rejects nothing
    match job:
        case jobs.Parse():
            text, canonical = rules.parse(job.source, is_strict=job.is_strict)
            return jobs.Parsed(text, hashlib.sha256(canonical).digest())
        case jobs.Compare():
            roles = Roles("new", "old") if job.is_reader_new else Roles("old", "new")
            roles = roles._replace(is_lenient=job.is_lenient)
            messages = list(dict.fromkeys(rules.compare(job.reader, job.writer, roles)))
            return jobs.Compared([each[:_MESSAGE_LENGTH_MAX] for each in messages[:MESSAGES_MAX]])
        case jobs.Describe():
            return jobs.Described(rules.describe(job.source))
        case jobs.Validate():
            from exactlog.schemas.checks.json_validation import validate  # noqa: PLC0415  slow to import

            return jobs.Compared(validate(job.source, job.value))
        case _:
            assert_never(job)


def _result_of(job: jobs.Job) -> jobs.Result:
    try:
        return _execute(job)
    except RecursionError:
        failure = too_large("its types are nested too deeply")
    except RejectedError as error:
        failure = error
    except Exception as error:  # noqa: BLE001  the client gets a response, and the broker's log the traceback
        traceback.print_exc()
        failure = RejectedError(Code.STORE_FAILED, f"The schema parser failed: {error!r}")
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
    return jobs.Failed(failure.code, str(failure)[:_MESSAGE_LENGTH_MAX].encode(errors="replace").decode())


def main() -> None:
    """Execute the jobs on standard input."""
    sys.setrecursionlimit(_RECURSION_MAX)
    results, sys.stdout = sys.stdout.buffer, sys.stderr
    decoder = msgspec.msgpack.Decoder(prepared(jobs.Job))
    while (content := jobs.receive(sys.stdin.buffer)) is not None:
        jobs.send(results, _result_of(decoder.decode(content)))


if __name__ == "__main__":
    main()
