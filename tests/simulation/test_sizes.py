"""The table of sizes reaches the code that it names."""

from exactlog.journal.stores import sql_connection, sql_tables
from tests.simulation.sizes import JOURNAL, LEAST, PIPELINE, drawn, drawn_sizes, has_real_sizes

_SMALL_SEED = next(seed for seed in range(100) if not has_real_sizes(seed))


def test_every_size_exists_belongs_to_a_search_and_can_shrink():
    assert [name for name in LEAST if not name.startswith(JOURNAL + PIPELINE)] == []
    assert [name for name, least in LEAST.items() if least >= drawn(None, name)] == []


def test_size_is_replaced_where_it_was_imported_and_then_restored():
    name, real = "journal.stores.sql_connection.PAGE_ROWS_MAX", sql_connection.PAGE_ROWS_MAX

    with drawn_sizes(_SMALL_SEED, JOURNAL) as sizes:
        assert sql_connection.PAGE_ROWS_MAX == sql_tables.PAGE_ROWS_MAX == sizes[name] < real

    assert sql_connection.PAGE_ROWS_MAX == sql_tables.PAGE_ROWS_MAX == real
