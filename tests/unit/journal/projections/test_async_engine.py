"""A projection on an `AsyncEngine` has the guarantees of one on an ordinary engine, with each driver."""

import pytest
from sqlalchemy import make_url, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from exactlog.errors import JournalInputError, ProjectionFailed
from tests.unit.journal.projections.test_sqlalchemy import Seen, reset
from tests.unit.journal.projections.views import running

POSTGRES = [pytest.param(f"postgresql+{name}", marks=pytest.mark.peer) for name in ("psycopg", "asyncpg")]


@pytest.fixture(params=["sqlite+aiosqlite", *POSTGRES])
def driver(request):
    return request.param


@pytest.fixture
def view(request, driver):
    return request.getfixturevalue("sqlite_view" if "sqlite" in driver else "postgres_view")


@pytest.fixture
async def define(journals, topic, view, driver):
    async def reset_tables(db):
        await db.run_sync(reset)

    engine = create_async_engine(make_url(view.url).set(drivername=driver, query={}))
    options = {"database": engine, "reset": reset_tables, "forget": None, "attempts": 1}
    yield lambda handle, **more: view.projection(journals, topic, handle, **(options | more))
    await engine.dispose()


async def add(event, db):
    async with AsyncSession(db) as session, session.begin():
        session.add(Seen(key_id=event.key_id, seq_nr=event.record.seq_nr, event=event.record.event))


async def test_worker_applies_sets_aside_and_rebuilds(define, journal, view):
    projection = define(add, on_error="set_aside")
    await journal.append(["a", "a"])
    async with running(projection):
        await projection.wait_for(await journal.append(["b"]), timeout_s=60)
    assert await view.events() == ["a", "b"]
    assert [(each.seq_nr, each.error) for each in await projection.retry_set_aside()] == [(2, "IntegrityError")]
    await projection.rebuild()
    assert await view.events() == []
    await projection.delete()


ENDINGS = {
    "raise": lambda _: 1 / 0,
    "commit": lambda db: db.commit(),
    "statement": lambda db: db.execute(text("COMMIT")),
    "rollback": lambda db: db.rollback(),
}


@pytest.mark.parametrize("ending", ENDINGS)
async def test_writes_never_commit_without_the_position(define, journal, view, ending):
    async def handle(event, db):
        await add(event, db)
        await ENDINGS[ending](db)

    await journal.append(["a"])
    with pytest.raises(ProjectionFailed):
        await define(handle).run(follow=False)
    assert await view.events() == []
    await define(add).run(follow=False)
    assert await view.events() == ["a"]


@pytest.mark.parametrize("driver", POSTGRES)
async def test_lost_connection_is_not_blamed_on_the_event(define, journal, view):
    async def handle(event, db):
        if not ended:
            pid = await db.scalar(text("SELECT pg_backend_pid()"))
            ended.append(view.query(f"SELECT pg_terminate_backend({pid}, 10000)"))
        await add(event, db)

    ended = []
    await journal.append(["a"])
    await define(handle).run(follow=False)
    assert await view.events() == ["a"]


async def test_plain_handler_is_rejected(define):
    with pytest.raises(JournalInputError):
        define(lambda *_: None)


async def test_write_through_another_connection_fails(define, journal):
    async def handle(event, db):
        await add(event, db.engine)

    await journal.append(["a"])
    with pytest.raises(ProjectionFailed) as failed:
        await define(handle).run(follow=False)
    assert failed.value.event.error == "RuntimeError"


async def test_statement_that_is_not_awaited_fails_its_event(define, journal):
    async def handle(_, db):
        db.exec_driver_sql("SELECT 1")

    await journal.append(["a"])
    with pytest.raises(ProjectionFailed, match="did not await"):
        await define(handle).run(follow=False)


async def test_url_of_the_engine_names_the_same_database(define, journal, view, driver):
    await journal.append(["a"])
    await define(add).run(follow=False)
    url = f"{driver}:{view.url.partition(':')[2]}"
    assert await define(add, database=url).status() == await define(add).status()
