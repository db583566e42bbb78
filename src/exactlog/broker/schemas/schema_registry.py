"""Registers, finds, compares and deletes schemas.

Changes run one at a time. Each decides on the committed state, and responds after its records are committed. A new id
is first reserved in the catalog, which outlives the records: see `Catalog.reserve_schema_id`.
"""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial
from typing import Final

from msgspec.structs import replace

from exactlog.broker.schemas.relay import Relay
from exactlog.broker.schemas.schema_log import SchemaLog
from exactlog.concurrency.held_tasks import start_task
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.metrics import Registry, report_limit
from exactlog.core.schemas import rules
from exactlog.core.schemas.limits import ENTRIES_MAX, ID_MAX, STORED_BYTES_MAX, VERSIONS_PER_SUBJECT_MAX
from exactlog.core.schemas.rejections import Code, RejectedError, invalid_schema
from exactlog.core.schemas.schemas_format import Entry, Schema, Version, encode_version
from exactlog.core.schemas.state import RegistryState, Source
from exactlog.schemas.checks.checker import SchemaChecker
from exactlog.storage.catalog.catalog import Catalog
from exactlog.storage.rate_limited_log import RateLimitedLog

_errors = RateLimitedLog(logging.getLogger(__name__), logging.ERROR)

_DESCRIPTORS_MAX: Final = 64
_FAULTS_OF_A_SCHEMA: Final = frozenset({Code.INVALID_SCHEMA, Code.TOO_LARGE})


class SchemaRegistry:
    """The registry of one broker. Use it on the event loop.

    Its operations raise `RejectedError`, and the errors of `SchemaLog`.
    """

    def __init__(self, log: SchemaLog, relay: Relay, catalog: Catalog, executor: Executor, metrics: Registry) -> None:
        self.log = log
        self.relay = relay
        self._catalog = catalog
        self._executor = executor
        self._checker = SchemaChecker()
        self._checking = ThreadPoolExecutor(1, thread_name_prefix="exactlog-schemas")
        self._changing = asyncio.Lock()
        self._fingerprints: dict[Schema, bytes] = {}  # of stored schemas
        self._descriptors: OrderedDict[Source, bytes] = OrderedDict()
        self._starting: asyncio.Task[None] | None = None
        _report_limits(metrics, log)
        metrics.gauge(
            "exactlog_schema_versions",
            "Versions in the schema registry, including soft-deleted ones.",
            read=lambda: 0 if log.loaded is None else log.loaded.version_count,
        )

    def start(self) -> None:
        """Load the topic in the background. A follower does not call this."""
        self._starting = start_task(self._start())

    async def _start(self) -> None:
        try:
            await self.log.adopt()
            await self.log.current()
        except (ExactlogError, OSError) as error:  # each request tries again, and reports it too
            _errors.log("start", f"the schema registry cannot serve: {error} {getattr(error, 'hint', '')}")

    async def wait_for_start(self, timeout_s: float) -> None:
        """Wait for the topic to be loaded, and try again if that has failed. `log.loaded` has the result."""
        if self._starting is None or self._starting.done():
            self.start()
        assert self._starting is not None
        await asyncio.wait([self._starting], timeout=timeout_s)

    def close(self) -> None:
        if self._starting is not None:
            self._starting.cancel()
        self._checker.close()
        self._checking.shutdown(wait=True, cancel_futures=True)

    async def current(self) -> RegistryState:
        """Return the committed state. A follower's may lack the newest changes."""
        return await self.log.current()

    async def descriptor(self, schema: Schema) -> bytes:
        """Return a stored Protobuf schema as a serialized `FileDescriptorProto`."""
        source = (await self.current()).source(schema)
        if source not in self._descriptors:
            self._descriptors[source] = await self._check(partial(self._checker.descriptor, source))
        found = self._descriptors[source]
        self._descriptors.move_to_end(source)
        if len(self._descriptors) > _DESCRIPTORS_MAX:
            self._descriptors.popitem(last=False)
        return found

    def validate(self, source: Source, value: bytes) -> list[str]:
        """Return why a JSON Schema rejects a value. This blocks, so call it in a thread.

        It runs in the parsers' process, because a schema's pattern can take exponential time.
        """
        return self._checker.validate(source, value)

    async def find(self, schema: Schema, versions: Sequence[Version]) -> Version | None:
        """Return the last of the versions whose schema is the same apart from its spelling."""
        state, references = await self.current(), set(schema.references)
        candidates = [
            each
            for each in reversed(versions)
            if each.schema.type == schema.type and set(each.schema.references) == references
        ]
        found = next((each for each in candidates if each.schema == schema), None)
        if found is not None or not candidates:
            return found
        parsed = await self._check(partial(self._checker.parse, state.source(schema), is_strict=False))
        for each in candidates:
            if await self._fingerprint(state, each.schema) == parsed.fingerprint:
                return each
        return None

    async def incompatibilities(self, subject: str, schema: Schema, versions: Iterable[Version]) -> list[str]:
        """Validate a schema, and return why the subject's level rejects it after one of the versions."""
        state = await self.current()
        source = state.source(schema)
        await self._check(partial(self._checker.parse, source, is_strict=True))
        return await self._compare(state, subject, source, versions)

    async def register(
        self, subject: str, schema: Schema, *, schema_id: int | None, number: int | None
    ) -> tuple[Version, bool]:
        """Return the subject's version with this schema, and whether it is new.

        Args:
            schema_id: the id to import the schema under.
            number: the version to import it under. Outside an import, it must be the next one.
        """
        if schema_id is None:  # the common case, which must not wait for other changes
            state = await self.current()
            found = await self.find(rules.checked_schema(state, schema, deleted=True), state.versions(subject))
            if found is not None and number in {None, found.version}:
                return found, False
        async with self._change() as state:
            rules.check_is_writable(state, subject)
            if (schema_id is not None) != (state.mode(subject) == "IMPORT"):
                raise RejectedError(
                    Code.NOT_PERMITTED,
                    f"Subject '{subject}' is in import mode, so the request needs an `id`."
                    if schema_id is None
                    else f"Subject '{subject}' is not in import mode, so the request cannot choose an `id`.",
                )
            schema = rules.checked_schema(state, schema, deleted=schema_id is not None)
            if schema_id is None:
                found = await self._new_version(state, subject, schema, number)
            else:
                found = await self._imported_version(state, subject, schema, schema_id, number)
            is_new = state.version(subject, found.version) != found
            if is_new:
                await self.log.append([encode_version(found)])
            return found, is_new

    async def change[T](self, decide: Callable[[RegistryState], tuple[T, list[Entry]]]) -> T:
        """Commit the records that `decide` returns, and return its result."""
        async with self._change() as state:
            result, entries = decide(state)
            await self._in_catalog(partial(self._catalog.note_schema_id, state.id_max))  # they may delete that id
            count = state.version_count
            await self.log.append(entries)
            if state.version_count < count:
                stored = {each.schema for each in state.all_versions()}
                self._fingerprints = {each: known for each, known in self._fingerprints.items() if each in stored}
            return result

    async def last_id(self) -> int:
        """Return the highest id that a record may carry. Its schema may be deleted, or lost in a restore."""
        state = await self.current()
        return await self._in_catalog(partial(self._catalog.last_schema_id, at_least=state.id_max))

    async def skip_id(self) -> int:
        """Return an id that no schema of this registry has had or will get."""
        async with self._change() as state:
            return await self._new_id(state)

    async def _new_id(self, state: RegistryState) -> int:
        schema_id = await self._in_catalog(partial(self._catalog.reserve_schema_id, above=state.id_max))
        if schema_id > ID_MAX:
            raise RejectedError(Code.NOT_PERMITTED, f"The registry has used all ids up to {ID_MAX}.")
        return schema_id

    @asynccontextmanager
    async def _change(self) -> AsyncIterator[RegistryState]:
        async with self._changing:
            yield await self.log.settled()

    async def _new_version(self, state: RegistryState, subject: str, schema: Schema, number: int | None) -> Version:
        found = await self.find(schema, state.versions(subject))  # another client may have been faster
        if found is not None and number in {None, found.version}:
            return found
        following = rules.next_version(state, subject)
        if number not in {None, following}:
            raise invalid_schema(f"the next version of subject '{subject}' is {following}, not {number}")
        source, level = state.source(schema), state.level(subject)
        parsed = await self._check(partial(self._checker.parse, source, is_strict=True))
        if messages := await self._compare(state, subject, source, rules.versions_to_match(state, subject)):
            reason = f"The schema is incompatible with subject '{subject}' at the level {level}. {'. '.join(messages)}."
            raise RejectedError(Code.INCOMPATIBLE, reason)
        rules.check_has_room(state, subject, schema)
        same = await self.find(schema, sorted(state.all_versions(), key=lambda each: -each.id))
        if same is not None:
            return Version(subject, following, same.id, same.schema)
        stored = replace(schema, text=parsed.text)
        while state.by_guid(stored.guid) is not None:  # a GUID ignores the type, and some texts are valid in two
            stored = replace(stored, text=f"{stored.text} ")
        schema_id = await self._new_id(state)
        self._fingerprints[stored] = parsed.fingerprint
        return Version(subject, following, schema_id, stored)

    async def _imported_version(
        self, state: RegistryState, subject: str, schema: Schema, schema_id: int, number: int | None
    ) -> Version:
        """Keep the text byte for byte, because the GUIDs in old records derive from it."""
        await self._check(partial(self._checker.parse, state.source(schema), is_strict=False))
        if owners := state.with_id(schema_id):
            if await self.find(schema, owners) is None:
                raise RejectedError(Code.NOT_PERMITTED, f"The id {schema_id} belongs to another schema.")
            schema = owners[0].schema
        found = await self.find(schema, state.versions(subject)) if number is None else state.version(subject, number)
        if found is not None and found.id != schema_id:
            message = f"Version {found.version} of subject '{subject}' has the id {found.id}, not {schema_id}."
            raise RejectedError(Code.ID_DIFFERS, message)
        if found is not None:
            return replace(found, deleted=False)
        rules.check_has_room(state, subject, schema)
        await self._in_catalog(partial(self._catalog.note_schema_id, schema_id))
        return Version(subject, number or rules.next_version(state, subject), schema_id, schema)

    async def _compare(self, state: RegistryState, subject: str, new: Source, versions: Iterable[Version]) -> list[str]:
        """Return the problems with the first version that has any."""
        level = state.level(subject)
        check = partial(self._checker.compare, is_lenient=state.policy(subject) == "LENIENT")
        directions = {"BACKWARD": (True,), "FORWARD": (False,), "FULL": (True, False)}.get(level.partition("_")[0], ())
        for each in versions if directions else ():
            if each.schema.type != new.schema.type:
                return [f"Version {each.version}: it is {each.schema.type}, and the new schema is {new.schema.type}"]
            old, messages = state.source(each.schema), []
            for is_reader_new in directions:
                reader, writer = (new, old) if is_reader_new else (old, new)
                compare = partial(check, reader=reader, writer=writer, is_reader_new=is_reader_new)
                try:
                    messages += await self._check(compare)
                except RejectedError as error:
                    if error.code is not Code.INVALID_SCHEMA:
                        raise
                    # The new schema is valid, so another registry has accepted the old one.
                    return [f"Version {each.version} cannot be compared, so delete it or use the level NONE. {error}"]
            if messages:
                return [f"Version {each.version}: {message}" for message in messages]
        return []

    async def _fingerprint(self, state: RegistryState, stored: Schema) -> bytes:
        if stored not in self._fingerprints:
            try:
                parsed = await self._check(partial(self._checker.parse, state.source(stored), is_strict=False))
            except RejectedError as error:
                if error.code not in _FAULTS_OF_A_SCHEMA:
                    raise
                self._fingerprints[stored] = b""  # another registry stored it, and it equals no valid schema
            else:
                self._fingerprints[stored] = parsed.fingerprint
        return self._fingerprints[stored]

    async def _check[T](self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._checking, work)

    async def _in_catalog[T](self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._executor, work)


def _report_limits(metrics: Registry, log: SchemaLog) -> None:
    def state() -> RegistryState:
        return log.loaded or RegistryState()

    report_limit(metrics, "schema_entries", ENTRIES_MAX, lambda: state().entry_count())
    report_limit(metrics, "schema_bytes", STORED_BYTES_MAX, lambda: state().text_length)
    report_limit(metrics, "subject_versions", VERSIONS_PER_SUBJECT_MAX, lambda: state().most_versions())
