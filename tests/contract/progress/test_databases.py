"""Each kind of connection to PostgreSQL outlasts a dropped link, a vanished server, a read-only one and a failover."""
# ruff: noqa: F401, F811  the fixtures are imported

import logging
import socket
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager

import pytest
import sqlalchemy as sql

from exactlog import keepalive
from exactlog.journal import Journals, Retriable
from exactlog.journal.stores import postgres_connection
from exactlog.journal.stores.store_url import journal_store
from exactlog.sql import postgres_servers
from exactlog.sql.errors import StoreAccessError
from exactlog.sql.locations import database_at
from tests.contract.sql.conftest import broker, service
from tests.contract.sql.test_sql_rules import SERIALIZABLE, on
from tests.contract.sql.workers import POSTGRES, ProjectionService, execute, insert
from tests.peers.gate import skip_without_peer
from tests.peers.pgbouncer import pgbouncer
from tests.peers.postgresql import PASSWORD, PostgreSQL
from tests.support.tcp_proxy import TCP_USER_TIMEOUT, TcpProxy, discard_packets, needs_packet_filter, shorten_keepalive
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.peer, needs_packet_filter]

WITHOUT_CACHES = {"statement_cache_size": 0, "prepared_statement_cache_size": 0}


@pytest.fixture
def proxy(postgresql, monkeypatch):
    shorten_keepalive(monkeypatch)
    monkeypatch.setattr(postgres_servers, "CONNECT_TIMEOUT_S", 2)
    with TcpProxy(postgresql.port) as proxy:
        yield proxy


def at_ports(url, *ports, kind="url"):
    """Return a URL with these servers. SQLAlchemy takes a list of hosts only as options."""
    login, _, rest = url.partition("@")
    database = rest.partition("/")[2]
    hosts = [f"127.0.0.1:{port}" for port in ports]
    if kind.endswith("url") or len(hosts) == 1:
        return f"{login}@{','.join(hosts)}/{database}"
    return f"{login}@/{database}?" + "&".join(f"host={host}" for host in hosts)


def name_of(url):
    return url.rpartition("/")[2]


@contextmanager
def dropped_link(proxy, _server, _url):
    proxy.drop_connections(notifies_server=True)
    yield


@contextmanager
def vanished_server(proxy, _server, _url):
    proxy.vanish()
    yield
    proxy.reappear()


@contextmanager
def read_only_server(_proxy, server, url):
    """The sessions that begin meanwhile stay read-only."""
    server.execute(f"ALTER DATABASE {name_of(url)} SET default_transaction_read_only = on")
    server.execute("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE datname = %s", [name_of(url)])
    yield
    server.execute(f"ALTER DATABASE {name_of(url)} RESET default_transaction_read_only")


each_fault = pytest.mark.parametrize("fault", [dropped_link, vanished_server, read_only_server])


@contextmanager
def lagging_standby(primary):
    with PostgreSQL(primary=primary) as standby:
        standby.execute("SELECT pg_wal_replay_pause()")
        yield standby


def promote(standby, primary):
    """Let a standby catch up, and make it a primary."""
    [(end,)] = primary.execute("SELECT pg_current_wal_flush_lsn()")
    standby.execute("SELECT pg_wal_replay_resume()")
    wait_until(lambda: standby.execute("SELECT pg_last_wal_replay_lsn() >= %s", [end]) == [(True,)])
    standby.execute("SELECT pg_promote()")


def numbers_in(server, url):
    return [number for (number,) in server.execute("SELECT * FROM seen ORDER BY 1", url=at_ports(url, server.port))]


def wait_for_log(caplog, *texts):
    def is_logged():
        warnings = [each.getMessage() for each in caplog.records if each.levelname in {"WARNING", "ERROR"}]
        return any(text in warning for warning in warnings for text in texts)

    wait_until(is_logged, describe=lambda: caplog.text)


def finish(worker):
    worker.stop()
    worker.join()


# --- workers ----------------------------------------------------------------------------------------------------------


@pytest.mark.quick
@pytest.mark.sample(1)
@each_fault
@on(POSTGRES)
def test_worker_reports_a_fault_and_then_finishes(proxy, service, postgresql, fault, caplog):
    service.send([1])
    worker = service.start(database=service.database(at_ports(service.url, proxy.port)))
    service.wait_for([1])

    with fault(proxy, postgresql, service.url):
        service.send([2])
        wait_for_log(caplog, name_of(service.url))

    service.wait_for([1, 2])
    finish(worker)


@on(POSTGRES[:1])
def test_worker_shows_an_outage_in_its_status_and_logs_it_once_and_then_its_end(service, postgresql, caplog):
    def sessions():
        return postgresql.execute("SELECT sessions FROM pg_stat_database WHERE datname = %s", [name])[0][0]

    caplog.set_level(logging.INFO, "exactlog")
    name = name_of(service.url)
    service.send([1])
    worker = service.start()
    service.wait_for([1])

    with read_only_server(None, postgresql, service.url):
        service.send([2])
        wait_until(lambda: name in worker.waiting_for())
        before = sessions()
        wait_until(lambda: sessions() >= before + 4)  # each retry opens a session

    service.wait_for([1, 2])
    wait_until(lambda: "no longer waits" in caplog.text)
    assert not worker.waiting_for()
    finish(worker)
    times = [each.created for each in caplog.records if each.levelname == "WARNING" and name in each.getMessage()]
    assert 1 <= len(times) <= 1 + (times[-1] - times[0]) / 29


@on(POSTGRES)
def test_slow_statement_outlasts_the_keepalive_limit(proxy, service):
    def handle(number, db):
        calls.append(number)
        execute(db, f"SELECT pg_sleep({keepalive.silence_s_max() + 1})")
        insert(number, db)

    calls = []
    service.send([1])
    service.run(handle, service.database(at_ports(service.url, proxy.port)))
    assert calls == service.seen() == [1]


@on(POSTGRES)
def test_worker_skips_a_silent_host_and_a_standby_and_follows_a_failover(proxy, service, postgresql, kind):
    service.send([1])
    service.run()
    with lagging_standby(postgresql) as standby, TcpProxy() as silent:
        service.send([2])
        service.run()
        silent.vanish()
        url = at_ports(service.url, standby.port, silent.port, proxy.port, kind=kind)
        worker = service.start(database=service.database(url))
        service.send([3])
        service.wait_for([1, 2, 3])

        proxy.vanish()
        promote(standby, postgresql)
        service.send([4])
        wait_until(lambda: numbers_in(standby, service.url) == [1, 2, 3, 4])
        finish(worker)


@pytest.mark.parametrize("route", ["direct", "serializable", "pgbouncer"])
@on(POSTGRES)
def test_worker_waits_until_a_lagging_standby_is_promoted(service, postgresql, route, tmp_path, caplog):
    if route == "serializable":
        service.set_default(SERIALIZABLE)
    service.send([1])
    service.run()
    with lagging_standby(postgresql) as standby, ExitStack() as stack:
        service.send([2])
        service.run()
        url = at_ports(service.url, standby.port)
        if route == "pgbouncer":
            stack.enter_context(skip_without_peer())
            url = stack.enter_context(pgbouncer(standby, name_of(url), tmp_path))
        options = {"connect_args": WITHOUT_CACHES} if route == "pgbouncer" and "asyncpg" in service.kind else {}
        service.send([3])
        worker = service.start(database=service.database(url, **options))
        wait_for_log(caplog, "standby")

        promote(standby, postgresql)
        wait_until(lambda: numbers_in(standby, service.url) == [1, 2, 3])
        finish(worker)


@pytest.mark.parametrize("service", ["processor"], indirect=True)  # a projection's uvloop has its own resolver
@on(POSTGRES)
def test_worker_tries_the_second_address_of_a_name_if_the_first_is_silent(proxy, service, monkeypatch):
    def resolve(host, *arguments, **options):
        asked.append(host)
        addresses = ["127.0.0.2", "127.0.0.1"] if host == "localhost" else [host]
        return [found for address in addresses for found in getaddrinfo(address, *arguments, **options)]

    asked, getaddrinfo = [], socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    with socket.create_server(("127.0.0.2", proxy.port)) as silent:
        discard_packets(silent)
        service.send([1])
        worker = service.start(
            database=service.database(at_ports(service.url, proxy.port).replace("127.0.0.1", "localhost"))
        )
        service.wait_for([1])
        finish(worker)
    assert "localhost" in asked


@contextmanager
def fenced_and_promoted(primary, url):
    """Yield the new primary of a switchover. The former one keeps running, and is read-only."""
    with PostgreSQL(primary=primary) as successor:
        successor.execute("SELECT pg_promote()")
        with read_only_server(None, primary, url):
            yield successor


@pytest.fixture
def list_hosts(source, monkeypatch, tmp_path):
    """Return a function that names servers in the environment's variables or in a service file."""

    def write(ports):
        hosts, ports = ",".join(["127.0.0.1"] * len(ports)), ",".join(map(str, ports))
        if source == "variables":
            monkeypatch.setenv("PGHOST", hosts)
            monkeypatch.setenv("PGPORT", ports)
        else:
            (tmp_path / "services").write_text(f"[shop]\nhost={hosts}\nport={ports}\n")
            monkeypatch.setenv("PGSERVICEFILE", str(tmp_path / "services"))

    return write


def without_hosts(url, source):
    return f"{url.partition('@')[0]}@/{name_of(url)}" + ("?service=shop" if source == "service" else "")


@pytest.mark.parametrize("source", ["variables", "service"])
@on(POSTGRES)
def test_worker_finds_the_writable_host_of_a_list_outside_its_url(proxy, service, postgresql, source, list_hosts):
    url, options = without_hosts(service.url, source), {}
    with fenced_and_promoted(postgresql, service.url) as successor:
        ports = [proxy.port, postgresql.port, successor.port]
        if source == "service" and "asyncpg" in service.kind:  # only asyncpg knows these hosts, so none may be silent
            url, options, ports = "postgresql://", {"connect_args": {"dsn": url}}, ports[1:]
        proxy.vanish()
        list_hosts(ports)
        service.send([1])
        worker = service.start(database=service.database(url, **options))
        wait_until(lambda: numbers_in(successor, service.url) == [1])
        finish(worker)


@pytest.mark.parametrize("service", ["processor"], indirect=True)
@on(POSTGRES[1:3])
def test_worker_passes_a_standby_on_which_a_listener_fails(service, postgresql):
    def log_login(connection, _record):
        connection.cursor().execute("UPDATE total SET cents = cents + 1")
        connection.commit()

    with PostgreSQL(primary=postgresql) as standby:
        hosts = f"host=127.0.0.1,127.0.0.1 port={standby.port},{postgresql.port}"  # only the driver reads this list
        engine = service.database(without_hosts(service.url, "listener"))
        blocking = getattr(engine, "sync_engine", engine)
        sql.event.listen(blocking, "do_connect", lambda _dialect, _record, arguments, _: arguments.insert(0, hosts))
        sql.event.listen(blocking, "connect", log_login)
        service.send([1])
        worker = service.start(database=engine)
        service.wait_for([1])
        finish(worker)


@on(POSTGRES)
def test_worker_that_asks_for_a_writable_server_waits_for_one(service, postgresql, caplog):
    service.send([1])
    with read_only_server(None, postgresql, service.url):
        worker = service.start(database=service.database(service.url + "?target_session_attrs=read-write"))
        wait_for_log(caplog, name_of(service.url))
    service.wait_for([1])
    finish(worker)


@on(POSTGRES)
def test_status_of_a_projection_is_read_from_a_standby(broker, postgresql, kind):
    with ProjectionService(broker, kind, postgresql.create_database()) as service:
        service.send([1])
        service.run()
        with PostgreSQL(primary=postgresql) as standby:
            database = service.database(at_ports(service.url, standby.port))

            async def handle(_event, _db):
                raise AssertionError

            status = service.journals.projection(service.name, service.name, handle, database=database).status()
    assert [partition.offset_lag for partition in status] == [0, 0, 0]


# --- the application's settings ---------------------------------------------------------------------------------------


def keepalive_of(driver):
    with socket.fromfd(driver.fileno(), socket.AF_INET, socket.SOCK_STREAM) as copy:
        names = (socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, TCP_USER_TIMEOUT)
        is_on = copy.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
        return tuple(copy.getsockopt(socket.IPPROTO_TCP, name) for name in names) if is_on else None


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("", (10, 10, 60_000)),
        ("?keepalives_idle=100", (100, 10, 150_000)),
        ("?tcp_user_timeout=0", (10, 10, 0)),
        ("?keepalives=0", None),
    ],
)
@pytest.mark.parametrize("is_engine", [False, True])
def test_keepalive_options_of_a_url_replace_the_defaults(postgresql, is_engine, options, expected):
    url = postgresql.url() + options
    engine = sql.create_engine(url.replace(":", "+psycopg:", 1), poolclass=sql.NullPool)
    with (
        closing(database_at(engine if is_engine else url)) as database,
        database.transaction(""),
        database.lent() as db,
    ):
        assert keepalive_of(db.connection.driver_connection if is_engine else db) == expected


def test_reader_notices_that_a_pooled_connection_was_dropped(proxy, postgresql):
    engine = sql.create_engine(at_ports(postgresql.url(), proxy.port).replace(":", "+psycopg:", 1))
    database = database_at(engine)
    assert not database.has_table("orders")
    proxy.drop_connections()
    with pytest.raises(sql.exc.OperationalError):
        database.has_table("orders")
    assert not database.has_table("orders")
    engine.dispose()


def test_engine_gets_its_password_from_a_listener_that_was_added_later(postgresql):
    engine = sql.create_engine(postgresql.url(password=None).replace(":", "+psycopg:", 1), poolclass=sql.NullPool)
    databases = [database_at(engine), database_at(engine.execution_options(logging_token="copy"))]
    sql.event.listen(engine, "do_connect", lambda *arguments: arguments[-1].update(password=PASSWORD))
    for database in databases:
        with closing(database), database.transaction(""):
            assert not database.has_table("orders")


# --- stores -----------------------------------------------------------------------------------------------------------


def events_in(server, url):
    return server.execute("SELECT count(*) FROM exactlog.journal", url=at_ports(url, server.port))[0][0]


@contextmanager
def replicated_journal(broker, server, url):
    """Yield a journal whose first event has reached the store."""
    topic = name_of(url)
    with Journals.open_sync(broker.bootstrap_servers, store=url, replicate=[topic]) as journals:
        journals[topic, "ann"].append(["first"])
        wait_until(lambda: events_in(server, url) == 1)
        yield journals[topic, "ann"]


def is_saved(journal, seq_nr):
    try:
        journal.snapshot("state", seq_nr=seq_nr)
    except Retriable:
        return False
    return True


@pytest.mark.quick
@pytest.mark.sample(1)
@each_fault
def test_store_and_its_replicator_continue_after_a_fault(proxy, broker, postgresql, fault):
    url = postgresql.create_database()
    with replicated_journal(broker, postgresql, at_ports(url, proxy.port)) as journal:
        with fault(proxy, postgresql, url):
            if fault is not dropped_link:  # the store replaces a lost connection by itself
                with pytest.raises(Retriable if fault is vanished_server else StoreAccessError):
                    journal.snapshot("state", seq_nr=1)
        journal.snapshot("state", seq_nr=1)
        journal.append(["second"])
        wait_until(lambda: events_in(postgresql, url) == 2)


def test_replicator_logs_that_it_retries_on_a_read_only_server(broker, postgresql, caplog):
    url = postgresql.create_database()
    with replicated_journal(broker, postgresql, url) as journal:
        with read_only_server(None, postgresql, url):
            journal.append(["second"])
            wait_for_log(caplog, "is blocked, and will be retried")
        wait_until(lambda: events_in(postgresql, url) == 2)


def test_store_follows_a_failover(proxy, broker, postgresql):
    url = postgresql.create_database()
    with (
        lagging_standby(postgresql) as standby,
        replicated_journal(broker, postgresql, at_ports(url, standby.port, proxy.port)) as journal,
    ):
        proxy.vanish()
        promote(standby, postgresql)
        wait_until(lambda: is_saved(journal, 1))
        journal.append(["second"])
        wait_until(lambda: events_in(standby, url) == 2)


@pytest.mark.parametrize("source", ["variables", "service"])
async def test_store_finds_the_writable_host_of_a_list_outside_its_url(proxy, postgresql, source, list_hosts):
    url = postgresql.create_database()
    with fenced_and_promoted(postgresql, url) as successor:
        proxy.vanish()
        list_hosts([proxy.port, postgresql.port, successor.port])
        async with journal_store(without_hosts(url, source)) as store:
            await store.put_setting("server", "new")
        saved = successor.execute(
            "SELECT value FROM exactlog.setting WHERE key = 'server'", url=at_ports(url, successor.port)
        )
        assert saved == [("new",)]


def test_store_behind_pgbouncer_rejects_a_standby_until_it_is_promoted(broker, postgresql, tmp_path):
    name = name_of(postgresql.create_database())
    with lagging_standby(postgresql) as standby, skip_without_peer(), pgbouncer(standby, name, tmp_path) as url:
        with pytest.raises(Retriable), Journals.open_sync(broker.bootstrap_servers, store=url):
            pass
        promote(standby, postgresql)
        with replicated_journal(broker, standby, url) as journal:
            assert is_saved(journal, 1)


def test_replicate_command_that_starts_on_a_standby_waits_for_its_promotion(broker, postgresql):
    url = postgresql.create_database()
    with replicated_journal(broker, postgresql, url):
        pass
    with Journals.open_sync(broker.bootstrap_servers, store=url) as journals:
        journals[name_of(url), "ann"].append(["second"])
    with lagging_standby(postgresql) as standby:
        command = [sys.executable, "-m", "exactlog", "journal", "replicate", "--topic-prefix", name_of(url)]
        command += ["-b", broker.bootstrap_servers, "-s", at_ports(url, standby.port)]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
            try:
                assert "standby" in process.stderr.readline()
                promote(standby, postgresql)
                wait_until(lambda: events_in(standby, url) == 2)
            finally:
                process.kill()


async def test_store_that_only_reads_leaves_a_former_primary(postgresql, monkeypatch):
    monkeypatch.setattr(postgres_connection, "READ_ONLY_CHECK_S", 0)
    url = postgresql.create_database()
    async with journal_store(url) as store:
        await store.put_setting("server", "old")
    with (
        lagging_standby(postgresql) as standby,
        read_only_server(None, postgresql, url),
    ):
        async with journal_store(at_ports(url, postgresql.port, standby.port)) as store:
            assert await store.setting("server") == "old"
            promote(standby, postgresql)
            standby.execute(f"ALTER DATABASE {name_of(url)} RESET default_transaction_read_only")
            standby.execute(
                "UPDATE exactlog.setting SET value = 'new' WHERE key = 'server'", url=at_ports(url, standby.port)
            )
            assert await store.setting("server") == "new"


def test_store_reads_from_a_standby_that_its_url_selects(broker, postgresql):
    url = postgresql.create_database()
    with replicated_journal(broker, postgresql, url), PostgreSQL(primary=postgresql) as standby:
        selecting = at_ports(url, postgresql.port, standby.port) + "?target_session_attrs=standby"
        with Journals.open_sync(broker.bootstrap_servers, store=selecting) as journals:
            assert [each.event for each in journals[name_of(url), "ann"].read()] == ["first"]
            with pytest.raises(StoreAccessError):
                journals[name_of(url), "ann"].snapshot("state", seq_nr=1)
