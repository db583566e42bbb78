"""Each way to run a handler: plain or async, in a processor or a projection, with each kind of output."""

import asyncio
import inspect
import threading
from concurrent.futures import Future
from functools import partial

from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import create_async_engine

from exactlog.eos import Processor
from exactlog.journal import Journals

INPUTS = 3


def _processor(address, name, handle, *, database, **options):
    return Processor(address, group=name, topics=[name], handle=handle, database=database, **options)


def _run_processor(address, name, handle, database=None, **options):
    _processor(address, name, handle, database=database, **options).run(follow=False)


async def _await_processor(address, name, handle, database=None, **options):
    await _processor(address, name, handle, database=database, **options).run_async(follow=False)


def _run_projection(address, name, handle, database=None):
    with Journals.open_sync(address) as journals:
        journals[name, "ann"].append(list(range(INPUTS)))
        projection = journals.projection(name, name, handle, database=database)
        projection.run(follow=False)
        assert [each.offset_lag for each in projection.status() if each.offset_lag] == []


async def _await_projection(address, name, handle, database=None):
    async with Journals.open(address) as journals:
        await asyncio.gather(*(journals[name, "ann"].append([number]) for number in range(INPUTS)))
        projection = journals.projection(name, name, handle, database=database)
        await projection.run(follow=False)
        assert [each.offset_lag for each in await projection.status() if each.offset_lag] == []


_RUNS = {
    "processor": (_run_processor, None),
    "processor-concurrent": (partial(_run_processor, concurrency=INPUTS), None),
    "processor-sqlite": (_run_processor, "url"),
    "run_async": (_await_processor, None),
    "run_async-concurrent": (partial(_await_processor, concurrency=INPUTS), None),
    "run_async-async_engine": (_await_processor, "async_engine"),
    "projection-sqlite": (_run_projection, "url"),
    "projection-topics": (_run_projection, None),
    "asyncio_projection-engine": (_await_projection, "engine"),
    "asyncio_projection-topics": (_await_projection, None),
    "asyncio_projection-async_engine": (_await_projection, "async_engine"),
}
KINDS = [
    f"{run}/{style}"
    for run, (_, database) in _RUNS.items()
    for style in (["async"] if database == "async_engine" else ["plain", "async"])
]


def in_thread(work, *args, **options):
    """Run a function in a daemon thread, so that a run that hangs fails its test and lets the others continue."""
    outcome = Future()

    def run():
        try:
            outcome.set_result(work(*args, **options))
        except BaseException as error:  # noqa: BLE001  the future reports it
            outcome.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return outcome


def name_of(kind):
    """Return the name of a kind's topic, which is also that of its group or projection."""
    return kind.replace("/", ".")


def add_input(broker, kind):
    """Produce the records of a processor. A projection appends its own events."""
    if "projection" not in kind:
        for number in range(INPUTS):
            broker.produce(name_of(kind), b"order", key=str(number))


def run_kind(kind, address, folder, *, plain, awaited, task_factory=None):
    """Handle all of a kind's input, with whichever of the two handlers it takes."""
    run_name, style = kind.split("/")
    run, database = _RUNS[run_name]
    path = folder / f"{name_of(kind)}.db"
    run = partial(run, address, name_of(kind), plain if style == "plain" else awaited)
    if not inspect.iscoroutinefunction(run):
        run(database and f"sqlite:///{path}")
        return

    async def main():
        asyncio.get_running_loop().set_task_factory(task_factory)
        if database is None:
            await run()
        elif database == "engine":
            await run(engine := create_engine(f"sqlite:///{path}"))
            engine.dispose()
        else:
            await run(engine := create_async_engine(f"sqlite+aiosqlite:///{path}"))
            await engine.dispose()

    asyncio.run(main())
