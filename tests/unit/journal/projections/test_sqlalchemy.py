"""A projection on a SQLAlchemy engine applies each event once, whatever its handler does with a Session."""

from contextlib import suppress

import pytest
from sqlalchemy import create_engine, exc, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from exactlog.errors import JournalInputError, ProjectionFailed


class Base(DeclarativeBase):
    pass


class Seen(Base):
    __tablename__ = "seen"

    key_id: Mapped[str]
    seq_nr: Mapped[int]
    event: Mapped[str] = mapped_column(primary_key=True)


def reset(db):
    Base.metadata.drop_all(db)
    Base.metadata.create_all(db)


def add(event, db):
    with Session(db) as session:
        session.add(Seen(key_id=event.key_id, seq_nr=event.record.seq_nr, event=event.record.event))
        session.commit()


@pytest.fixture(params=[{"pool_size": 1, "max_overflow": 0}, {"isolation_level": "AUTOCOMMIT"}], ids=["one", "auto"])
def define(request, journals, topic, sql_view):
    engine = create_engine(sql_view.url.replace("postgresql:", "postgresql+psycopg:"), **request.param)
    options = {"database": engine, "reset": reset, "attempts": 1}
    yield lambda handle, **more: sql_view.projection(journals, topic, handle, **(options | more))
    engine.dispose()


async def test_failed_flush_sets_aside_only_its_event(define, journal, sql_view):
    projection = define(add, on_error="set_aside")
    await journal.append(["a", "a"])
    appended = await journal.append(["b"])
    for _ in range(2):
        await projection.run(follow=False)
        await projection.wait_for(appended)
        assert await sql_view.events() == ["a", "b"]
        assert [(each.seq_nr, each.error) for each in (await projection.status())[0].set_aside] == [
            (2, "IntegrityError")
        ]
        await projection.rebuild()
        assert await sql_view.events() == []


async def test_handler_recovers_with_a_savepoint(define, journal, sql_view):
    def add_if_new(event, db):
        with suppress(exc.IntegrityError), db.begin_nested():
            add(event, db)

    await journal.append(["a", "a", "b"])
    await define(add_if_new).run(follow=False)

    assert await sql_view.events() == ["a", "b"]


ENDINGS = {
    "raise": lambda *_: 1 / 0,
    "commit": lambda _, db: db.commit(),
    "statement": lambda _, db: db.execute(text("COMMIT")),
    "rollback": lambda _, db: db.rollback(),
    "retry": lambda event, db: (db.rollback(), add(event, db)),
}


@pytest.mark.parametrize("ending", ENDINGS)
async def test_writes_never_commit_without_the_position(define, journal, sql_view, ending):
    def handle(event, db):
        add(event, db)
        ENDINGS[ending](event, db)

    await journal.append(["a"])
    with pytest.raises(ProjectionFailed):
        await define(handle).run(follow=False)
    assert await sql_view.events() == []
    await define(add).run(follow=False)
    assert await sql_view.events() == ["a"]


@pytest.mark.peer
@pytest.mark.parametrize("sql_view", ["postgres"], indirect=True)
async def test_lost_connection_is_not_blamed_on_the_event(define, journal, sql_view):
    def handle(event, db):
        if not ended:
            pid = db.scalar(text("SELECT pg_backend_pid()"))
            ended.append(sql_view.query(f"SELECT pg_terminate_backend({pid}, 10000)"))
        add(event, db)

    ended = []
    await journal.append(["a"])
    await define(handle).run(follow=False)
    assert await sql_view.events() == ["a"]


async def test_database_in_memory_and_a_session_are_rejected(journals):
    for database in (create_engine("sqlite://"), Session()):
        with pytest.raises(JournalInputError):
            journals.projection("view", "accounts", add, database=database)


async def test_only_a_write_through_another_connection_fails(define, journal, sql_view):
    def handle(event, db):
        with Session(db.engine) as session, session.begin():
            session.get(Seen, "a")
        add(event, db.engine if event.record.event == "bypass" else db)

    await journal.append(["a", "bypass"])
    with pytest.raises(ProjectionFailed) as failed:
        await define(handle).run(follow=False)
    assert failed.value.event.error == "RuntimeError"
    assert await sql_view.events() == ["a"]


async def test_caught_error_of_a_session_is_reported_as_a_rollback(define, journal):
    def add_if_new(event, db):
        with suppress(exc.IntegrityError):
            add(event, db)

    await journal.append(["a", "a"])
    with pytest.raises(ProjectionFailed, match="rolled back"):
        await define(add_if_new).run(follow=False)


@pytest.mark.parametrize("change", ["insert", "insert-defaults", "update"])
@pytest.mark.parametrize("is_closed", [True, False])
async def test_session_that_is_not_committed_fails_its_event(define, journal, sql_view, change, is_closed):
    def handle(event, db):
        add(event, db)
        session = Session(db)
        if change == "insert":
            session.add(Seen(event="new"))
        elif change == "insert-defaults":
            session.add(Seen())
        else:
            session.get(Seen, "a").event = "changed"
        if is_closed:
            session.close()

    await journal.append(["a"])
    with pytest.raises(ProjectionFailed, match="did not commit"):
        await define(handle).run(follow=False)
    await define(add).run(follow=False)
    assert await sql_view.events() == ["a"]


async def test_session_that_only_reads_or_rolls_back_a_savepoint_passes(define, journal, sql_view):
    def handle(event, db):
        add(event, db)
        with Session(db) as session:
            row = session.get(Seen, "a")
        with Session(db) as session, suppress(exc.IntegrityError), session.begin_nested():
            session.add(Seen(event=row.event))

    await journal.append(["a"])
    await define(handle).run(follow=False)
    assert await sql_view.events() == ["a"]


@pytest.mark.parametrize("is_closed", [True, False])
async def test_session_that_assigns_an_equal_value_needs_no_commit(define, journal, sql_view, is_closed):
    def handle(event, db):
        add(event, db)
        session = Session(db)
        row = session.get(Seen, "a")
        row.event = "a"
        if is_closed:
            session.close()

    await journal.append(["a"])
    await define(handle).run(follow=False)
    assert await sql_view.events() == ["a"]
