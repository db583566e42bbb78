"""Each command and library call works with the ACLs in docs/reference/acls.md, and names one that is missing."""

import asyncio
import io
import sys
import tempfile
from contextlib import closing

import pytest
from eventsourcing.application import Application
from eventsourcing.domain import Aggregate
from eventsourcing.persistence import PersistenceError

from exactlog.cli.main import main
from exactlog.client import ClientSettings, NewRecord, connect
from exactlog.concurrency.tasks import stop_task
from exactlog.errors import ExactlogError
from exactlog.journal import Journals
from exactlog.wal import Wal
from tests.security.least_privilege import assert_names, grant, new_name, properties, secured_broker
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.xdist_group("security-least-privilege")

READ, WRITE, DESCRIBE = "read topic @", "write topic @", "describe topic @"
REGION = ["topic @_data_1", "topic @_meta_1"]
READ_REGION = [f"read {topic}" for topic in REGION]
WRITE_REGION = [*READ_REGION, *(f"write {topic}" for topic in REGION), "write id @_wal_1"]
WRITE_META = ["read topic @_meta_1", "write topic @_meta_1", "write id @_wal_1"]
POSITIONS = ["read topic __projection-@", "write topic __projection-@"]
JOURNAL_IDS = "write id exactlog-journals-*"


class Session:
    """One user's commands and library calls on the resources named `name`."""

    def __init__(self, broker, user, name, capsys, monkeypatch):
        self.name = name
        self.properties = properties(broker, user)
        self.url = f"kafka://{broker.bootstrap_servers}"
        self.settings = ClientSettings(properties=self.properties)
        self._capsys = capsys
        self._monkeypatch = monkeypatch

    def run(self, work):
        """Run a command line or a function. Return the error's text, or None after success."""
        if isinstance(work, str):
            self._monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(b'{"a": 1}\n')))
            options = [f"-X{key}={value}" for key, value in self.properties.items()]
            code = main([*options, *work.replace("@", self.name).replace("TARGET", self.url[8:]).split()])
            output = "".join(self._capsys.readouterr())
            assert code in {0, 5}, output
            return output if code else None
        try:
            result = work(self)
            if asyncio.iscoroutine(result):
                asyncio.run(result)
        except (ExactlogError, PersistenceError) as error:
            return str(error)
        return None

    def wal(self):
        return Wal.open(self.url, namespace=self.name, settings=self.settings)

    def journals(self, **options):
        return Journals.open(self.url, client_settings=self.settings, **options)


async def leave_transaction_open(session):
    async with connect(session.url, settings=session.settings) as client:
        producer = client.transactional_producer(session.name, timeout_ms=900_000)
        await producer.begin()
        await producer.produce(session.name, [NewRecord(b"open")])


async def create_region(session):
    async with session.wal() as wal:
        region = await wal.open_region(1, create=True)
        await region.mark_deleted(1, up_to=await region.write(1, [b"a", b"b"]) - 1)


async def write_region(session):
    async with session.wal() as wal:
        region = await wal.open_region(1)
        assert await region.write(1, [b"c"]) == 3
        assert [entry.payload async for entry in region.scan()] == [b"b", b"c"]
        await region.mark_deleted(1, up_to=2, durable=True)


async def append_event(session):
    async with session.journals() as journals:
        await journals[session.name, "a"].append([1, 2])


async def read_events(session):
    async with session.journals() as journals:
        assert [record.event async for record in journals[session.name, "a"].read()] == [1, 2]
        assert len([each async for each in journals.subscribe(session.name, follow=False)]) == 2


async def commit_events(session):
    async with session.journals() as journals, journals.transaction() as transaction:
        transaction.append(journals[session.name, "a"], [3])
        transaction.append(journals[session.name, "b"], [4])


async def replicate_events(session):
    async with session.journals(replicate=(session.name,)) as journals:
        await async_wait_until(lambda: journals.parts.store.pointers(session.name))


async def project_into_sql(session):
    seen = []

    def handle(event, _db):
        seen.append(event.record.event)
        projection.stop()

    with tempfile.TemporaryDirectory() as folder:
        async with session.journals() as journals:
            projection = journals.projection(session.name, session.name, handle, database=f"sqlite:///{folder}/view.db")
            await projection.run()
    assert seen[0] == 1


async def project_into_topic(session):
    def handle(event, transaction):
        transaction.send(f"{session.name}-out", str(event.record.event))

    async def has_caught_up():
        return working.done() or not any(partition.offset_lag for partition in await projection.status())

    async with session.journals() as journals:
        projection = journals.projection(session.name, session.name, handle, on_error="set_aside")
        working = asyncio.create_task(projection.run())
        try:
            await async_wait_until(has_caught_up)
        finally:
            await stop_task(working)
        assert not (await projection.status())[0].set_aside


def save_aggregate(session):
    env = {f"EXACTLOG_CLIENT_{key.upper().replace('.', '_')}": value for key, value in session.properties.items()}
    env |= {"PERSISTENCE_MODULE": "exactlog.journal.eventsourcing", "EXACTLOG_URL": session.url}
    with closing(Application(env | {"EXACTLOG_TOPIC": session.name, "EXACTLOG_REPLICATE": "n"})) as application:
        aggregates = Aggregate(), Aggregate()
        application.save(*aggregates)
        assert application.repository.get(aggregates[0].id).version == 1


TOPIC = ("topic create @", "produce @")
GROUP = (*TOPIC, "group reset-offsets @ @ --to start")
OPEN = (*TOPIC, leave_transaction_open)
BLOCKING = (*GROUP, leave_transaction_open)
ADD_ACL = "acl add --principal User:bob --operation read --topic @"
STORE = "--store sqlite:@.db"
CASES = [
    # the work, what an administrator has prepared, and the rights
    ("produce @", TOPIC, [WRITE]),
    ("produce @ -p 0 --txn-id once", TOPIC, [WRITE]),
    ("produce @ --txn @", TOPIC, [WRITE, "write id @"]),
    ("consume @", TOPIC, [READ]),
    ("consume @ -g @ -n 1", TOPIC, [READ, "read group @"]),
    ("topic create @", (), ["create topic @"]),
    ("topic describe @", TOPIC, [DESCRIBE]),
    ("topic alter @ --partitions 2", TOPIC, ["alter topic @"]),
    ("topic alter @ --config retention.ms=5000", TOPIC, ["alter-configs topic @"]),
    ("topic trim @ --to end --yes", TOPIC, ["delete topic @"]),
    ("topic delete @ --yes", TOPIC, ["delete topic @"]),
    ("group describe @", GROUP, ["describe group @"]),
    ("group reset-offsets @ @ --to end", GROUP, ["read group @", READ]),
    ("group delete @ --yes", GROUP, ["delete group @"]),
    ("txn describe @", OPEN, ["describe id @"]),
    ("txn abort @ --yes", OPEN, ["write id @"]),
    ("txn producers @", OPEN, [READ]),
    ("txn find-hanging @", OPEN, [READ, "describe id *"]),
    ("txn abort @:0 --start-offset 1 --force --yes", BLOCKING, [READ, "describe id *", "alter cluster"]),
    ("group copy-offsets @ @ --to TARGET", GROUP, ["read group @", READ]),
    ("user add @ --password-stdin", (), ["alter cluster"]),
    ("user delete @", ("user add @ --password-stdin",), ["alter cluster"]),
    ("user list", (), ["describe cluster"]),
    (ADD_ACL, (), ["alter cluster"]),
    ("acl delete --principal User:bob --topic @", (ADD_ACL,), ["alter cluster"]),
    ("acl list", (), ["describe cluster"]),
    *((f"{command} list", OPEN, []) for command in ("topic", "group", "txn")),
    ("cluster info", (), []),
    ("doctor", (), []),
    ("wal regions --namespace @", (create_region,), []),
    ("wal scan 1 --namespace @", (create_region,), READ_REGION),
    ("wal describe 1 --namespace @", (create_region,), READ_REGION),
    (
        "wal mark-deleted 1 1 --up-to 2 --namespace @ --yes",
        (create_region,),
        [*WRITE_META, "read topic @_data_1"],
    ),
    ("wal clean 1 --namespace @ --yes", (create_region,), [*WRITE_META, "delete topic @_data_1"]),
    (write_region, (create_region,), WRITE_REGION),
    ("journal read @ a", (append_event,), [READ]),
    ("journal pointer @ a", (append_event,), [READ]),
    ("journal append @ a", (append_event,), [READ, WRITE]),
    ("journal delete @ a --to 1 --yes", (append_event,), [READ, WRITE]),
    ("journal purge @ a --yes", (append_event,), [READ, WRITE]),
    (f"journal snapshot @ a {STORE} --take", (append_event,), [READ]),
    (f"journal accept-log @ {STORE} --accept-loss", (append_event,), [READ]),
    (f"journal lag {STORE} --topic-prefix @", (append_event,), []),
    (read_events, (append_event,), [READ]),
    (append_event, (append_event,), [READ, WRITE]),
    (commit_events, (append_event,), [READ, WRITE, JOURNAL_IDS]),
    (project_into_sql, (append_event,), [READ, "read group projection-@*"]),
    (
        project_into_topic,
        (append_event, "topic create @-out", "topic create __projection-@ --config cleanup.policy=compact"),
        [READ, "read group projection-@*", "write id projection-@-*", "write topic @-out", *POSITIONS],
    ),
    (save_aggregate, (save_aggregate,), [READ, WRITE, JOURNAL_IDS]),
]


def name_of(case):
    return case[0] if isinstance(case[0], str) else case[0].__name__


@pytest.fixture(scope="module")
def broker():
    with secured_broker() as running:
        yield running


@pytest.fixture
def attempt(broker, capsys, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)

    def run_with(work, preparation, rights):
        """Return the name of the new resources, and the error of alice's work on them."""
        name = new_name()
        for step in preparation:
            assert Session(broker, "admin", name, capsys, monkeypatch).run(step) is None
        grant(broker, rights, name)
        return name, Session(broker, "alice", name, capsys, monkeypatch).run(work)

    return run_with


@pytest.mark.sample(6)
@pytest.mark.parametrize("case", CASES, ids=name_of)
def test_work_succeeds_with_exactly_its_rights(attempt, case):
    assert attempt(*case)[1] is None


def test_group_with_unread_records_is_described_without_the_right_to_read_them(attempt):
    assert attempt("group describe @", (*GROUP, "produce @"), ["describe group @", DESCRIBE])[1] is None


@pytest.mark.sample(4)
@pytest.mark.parametrize("case", [case for case in CASES if case[2]], ids=name_of)
def test_error_names_each_missing_right(attempt, case):
    work, preparation, rights = case
    for missing in rights:
        name, error = attempt(work, preparation, [right for right in rights if right != missing])

        assert error is not None, f"it works without {missing}"
        assert_names(error, missing, name)


@pytest.mark.slow
def test_replicator_needs_only_the_topic_and_its_groups(attempt):
    assert attempt(replicate_events, (append_event,), [READ, "read group replicator-*"])[1] is None


@pytest.mark.slow
def test_copy_settings_needs_describe_on_the_source_and_alter_configs_on_the_target(attempt):
    with secured_broker() as target:
        grant(target, ["create topic *", "describe topic *", "alter-configs topic *"], "")
        options = " ".join(f"--to-property {key}={value}" for key, value in properties(target, "alice").items())
        work = f"cluster copy-settings @ --no-acls --to {target.bootstrap_servers} {options}"

        name, error = attempt(work, TOPIC, [DESCRIBE])
        assert_names(error, "describe-configs topic @", name)
        assert attempt(work, TOPIC, [DESCRIBE, "describe-configs topic @"])[1] is None


def test_live_transaction_with_a_hidden_id_is_not_aborted_as_hanging(attempt):
    _, error = attempt("txn abort @:0 --start-offset 1 --yes", OPEN, [READ, "alter cluster"])

    assert "needs describe on the transactional id *" in error


def test_hint_is_a_command_that_grants_the_missing_right(broker, capsys, monkeypatch):
    name = new_name()
    admin, alice = (Session(broker, user, name, capsys, monkeypatch) for user in ("admin", "alice"))
    admin.run("topic create @")
    grant(broker, [DESCRIBE], name)

    command = alice.run("produce @").split("`")[1]

    assert command == f"exactlog acl add --principal User:NAME --operation write --topic {name}"
    assert admin.run(command.removeprefix("exactlog ").replace("NAME", "alice")) is None
    assert alice.run("produce @") is None
