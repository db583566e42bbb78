"""A view whose tables belong to Alembic never gets an event twice."""

import asyncio
from uuid import uuid4

import pytest
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import Column, Integer, MetaData, Table, Text, create_engine, inspect

from exactlog.journal import CursorMismatch, positions_table
from exactlog.journal.stores.store_url import journal_store


@pytest.fixture
def metadata():
    metadata = MetaData()
    Table("seen", metadata, Column("key_id", Text), Column("seq_nr", Integer), Column("event", Text))
    return metadata


@pytest.fixture
def engine(sql_view, metadata):
    engine = create_engine(sql_view.url.replace("postgresql:", "postgresql+psycopg:"))
    metadata.create_all(engine)
    yield engine
    engine.dispose()


@pytest.fixture
async def projection(journals, journal, topic, sql_view, engine):
    await journal.append(["a"])
    projection = sql_view.projection(journals, topic, reset=None)
    await projection.run(follow=False)
    return projection


def migrate(engine, metadata):
    """Drop what autogenerate would drop, rewrite the view's table, and return the dropped names."""
    with engine.begin() as db:
        context = MigrationContext.configure(db)
        dropped = [table.name for _, table in compare_metadata(context, metadata)]
        for name in dropped:
            Operations(context).drop_table(name)
        with Operations(context).batch_alter_table("seen", recreate="always") as batch:
            batch.alter_column("event", nullable=False)
    return dropped


async def test_autogenerate_keeps_a_declared_table(projection, engine, metadata, sql_view):
    assert positions_table(metadata) is positions_table(metadata)
    assert migrate(engine, metadata) == []
    await projection.run(follow=False)
    assert await sql_view.events() == ["a"]


@pytest.mark.parametrize("is_recreated", [False, True])
async def test_lost_positions_stop_the_projection_until_it_is_deleted(
    projection, engine, metadata, sql_view, is_recreated
):
    assert migrate(engine, metadata) == ["exactlog_projections"]
    if is_recreated:
        positions_table(metadata).create(engine)
    with pytest.raises(CursorMismatch):
        await projection.run(follow=False)
    assert (await projection.status())[0].problem
    assert await sql_view.events() == ["a"]

    with engine.begin() as db:
        db.execute(metadata.tables["seen"].delete())
    await projection.delete()
    await projection.run(follow=False)
    assert await sql_view.events() == ["a"]


async def test_state_without_a_marker_gets_one_at_the_next_run(projection, engine, metadata):
    with engine.begin() as db:  # as release 0.3.0 left it
        db.exec_driver_sql(f"DROP VIEW {inspect(db).get_view_names()[0]}")
    await projection.run(follow=False)
    migrate(engine, metadata)
    with pytest.raises(CursorMismatch):
        await projection.run(follow=False)


async def test_projection_with_reset_rebuilds_after_the_loss(
    *, projection, journals, topic, engine, metadata, sql_view
):
    migrate(engine, metadata)
    await sql_view.projection(journals, topic).run(follow=False)
    assert await sql_view.events() == ["a"]


async def test_only_a_complete_drop_all_gives_a_fresh_start(projection, engine, metadata, sql_view):
    with engine.begin() as db:
        db.exec_driver_sql("CREATE VIEW other AS SELECT 1 AS one")
    metadata.drop_all(engine, tables=[positions_table(metadata)])
    with pytest.raises(CursorMismatch):
        await projection.run(follow=False)
    metadata.drop_all(engine)
    assert inspect(engine).get_view_names() == ["other"]
    metadata.create_all(engine)
    await projection.run(follow=False)
    assert await sql_view.events() == ["a"]


async def test_reset_may_recreate_all_tables(*, journals, journal, topic, engine, metadata, sql_view):
    def reset(db):
        metadata.drop_all(db)
        metadata.create_all(db)

    def handle(event, db):
        db.execute(metadata.tables["seen"].insert().values(event=event.record.event))

    positions_table(metadata)
    await journal.append(["a"])
    projection = sql_view.projection(journals, topic, handle, database=engine, reset=reset)
    for _ in range(2):
        await projection.run(follow=False)
        assert await sql_view.events() == ["a"]
        await projection.rebuild()


async def test_running_worker_reports_the_loss(projection, journal, engine, metadata):
    working = asyncio.create_task(projection.run())
    await projection.wait_for(await journal.append(["b"]), timeout_s=60)
    migrate(engine, metadata)
    with pytest.raises(CursorMismatch):
        await working


@pytest.mark.peer
@pytest.mark.parametrize("sql_view", ["postgres"], indirect=True)
async def test_role_that_cannot_create_the_marker_runs_with_a_warning(
    *, journals, journal, topic, engine, metadata, sql_view, caplog
):
    role = f"worker_{uuid4().hex}"
    positions_table(metadata).create(engine)
    with engine.begin() as db:
        db.exec_driver_sql(f"CREATE ROLE {role}; GRANT ALL ON seen, exactlog_projections TO {role}")
        db.exec_driver_sql("REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    url = engine.url.set(drivername="postgresql").update_query_dict({"options": f"-crole={role}"})
    projection = sql_view.projection(journals, topic, database=url.render_as_string(hide_password=False), reset=None)
    await journal.append(["a"])
    await projection.run(follow=False)
    await projection.delete()
    assert await sql_view.events() == ["a"]
    assert [record.levelname for record in caplog.records if record.name.endswith("sql_target")] == ["WARNING"]


async def test_projections_start_afresh_after_all_tables_were_dropped(
    *, projection, journals, topic, engine, metadata, sql_view
):
    other = journals.projection("other", topic, sql_view.handle, database=sql_view.url)
    await other.run(follow=False)
    reflected = MetaData()
    reflected.reflect(engine)
    reflected.drop_all(engine)
    metadata.create_all(engine)
    assert not (await projection.status())[0].problem
    for each in (projection, other):
        await each.run(follow=False)
    assert await sql_view.events() == ["a", "a"]


async def test_drained_table_does_not_hide_lost_positions(projection, engine):
    with engine.begin() as db:
        db.exec_driver_sql("DELETE FROM seen")
        db.exec_driver_sql("DROP TABLE exactlog_projections")
    with pytest.raises(CursorMismatch):
        await projection.run(follow=False)


async def test_autogenerate_keeps_a_store_but_drops_other_tables(engine, metadata, sql_view):
    def dropped(name):
        with engine.begin() as db:
            db.exec_driver_sql(f"CREATE TABLE {name} (id int)")
            changes = compare_metadata(MigrationContext.configure(db, opts={"include_schemas": True}), metadata)
            db.exec_driver_sql(f"DROP TABLE {name}")
        return [table.name for _, table in changes]

    positions_table(metadata).create(engine)
    assert dropped("setting") == ["setting"]
    async with journal_store(sql_view.url):
        assert dropped("unused") == ["unused"]
