"""Each public collection, time, duration and limit rejects a value that it would misread, and the error names it.

The table is read from the signatures, so a new argument joins it by itself. Blocking wrappers only pass theirs on.
"""

import inspect
import re
from contextlib import chdir
from datetime import UTC, datetime
from unittest.mock import MagicMock

import pandas as pd
import pytest
import pytest_asyncio

from exactlog import backup, client, eos, journal, log, pipeline, testing, wal
from exactlog.errors import ExactlogError

pytestmark = pytest.mark.asyncio(loop_scope="module")

COLLECTION = re.compile(r"(?<!\[)\b(Iterable|Sequence|Collection)\[")
TIME = re.compile(r"time_ms|since|until|timestamp_as_of|(as_of|to)_timestamp")
NUMBER = re.compile(r".*_(ms|s|min|max|size|count|after|lines)|bytes_per_.*|limit|retries|attempts|concurrency")
VARIADIC = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)

CONSTRUCTED = (
    client.ClientSettings,
    eos.Outbox,
    eos.Processor,
    eos.Transaction,
    journal.JournalSettings,
    journal.Replicator,
    journal.ReplicatorSettings,
)
WITH_METHODS = (
    client.Client,
    journal.Journal,
    journal.Journals,
    journal.Projection,
    log.Partition,
    log.Transaction,
    testing.Broker,
    testing.MovableClock,
    wal.Region,
    wal.Wal,
)
EXEMPT = {
    "Journal.load_entity-queued",  # Only a transaction passes it.
    "exactly_once_sink-order_by",  # These two take column names, so a frame is not misread.
    "write_exactly_once-order_by",
    "copy_topics-bytes_per_batch",  # Spark's option maxBytesPerTrigger parses it.
    "load_files-transaction_timeout_ms",  # The tasks parse it, as the option transactionTimeoutMs.
    "replicate_journals-skipped",  # It is checked after Spark has opened the checkpoint.
}
OTHER_WORDS = {
    "partition_count": "partition",
    "bytes_per_task": "maxBytesPerPartition",
    "bytes_per_batch": "bytes per commit",
    "events": "events|event class",
    "replicate": "truth value of a DataFrame",
    "accept_loss": "truth value of a DataFrame",
}
"""The errors that describe an argument without its name."""


def wrong_value(parameter):
    annotation = re.sub(r"\w+\.", "", str(parameter.annotation))
    if COLLECTION.search(annotation) and not annotation.startswith(("Callable", "Mapping[int")):
        return pd.DataFrame({"orders": ["tea"]})
    if TIME.fullmatch(parameter.name):
        return 1_800_000_000
    if NUMBER.fullmatch(parameter.name):
        return datetime(2027, 1, 1, tzinfo=UTC)  # a deadline in place of a duration
    return None


def public_arguments():
    exported = [getattr(module, name) for module in (backup, log, pipeline) for name in module.__all__]
    calls = [(None, each) for each in (*filter(inspect.isfunction, exported), *CONSTRUCTED)]
    for owner in WITH_METHODS:
        calls += [(owner, each) for name, each in inspect.getmembers(owner, inspect.isroutine) if name[0] != "_"]
    for owner, function in calls:
        for parameter in inspect.signature(function).parameters.values():
            case = f"{function.__qualname__}-{parameter.name}"
            if wrong_value(parameter) is not None and case not in EXEMPT:
                yield pytest.param(owner, function, parameter, id=case)


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("arguments")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def instances(folder):
    (folder / "orders.csv").write_text("item\ntea\n")
    with testing.Broker() as broker, log.open_partition(folder / "data" / "topic=orders-part=0") as table:
        address = broker.bootstrap_servers
        broker.produce("orders", "tea")
        async with (
            client.connect(address) as connected,
            journal.Journals.open(address, store=f"sqlite:///{folder}/store.db") as journals,
            wal.Wal.open(address) as regions,
        ):
            yield {
                client.Client: connected,
                journal.Journal: journals["events", "a"],
                journal.Journals: journals,
                journal.Projection: journals.projection("view", "events", ignore),
                log.Partition: table,
                log.Transaction: table.append_transactional(),
                testing.Broker: broker,
                testing.MovableClock: broker.clock,
                wal.Region: await regions.open_region(1, create=True),
                wal.Wal: regions,
            }


def ignore(_record, _transaction):
    pass


def valid_arguments(function, address, folder):
    """Return the arguments that a call needs to reach its checks."""
    by_name = {
        **dict.fromkeys(["bootstrap", "config", "log", "where"], address),
        "store": f"sqlite:///{folder}/store.db",
        "path": folder / "data",
        "data_dir": folder / "data",
        "sources": folder / "orders.csv",
        "spark": MagicMock(**{"sparkContext.defaultParallelism": 2}),
        "transaction": MagicMock(transactional_id="orders"),
        "events": ["opened"],
        "topics": ["orders"],
        "handle": ignore,
        "written": None,
        "topic_partition": client.TopicPartition("orders", 0),
    }
    valid = {}
    for name, parameter in inspect.signature(function).parameters.items():
        is_required = parameter.default is parameter.empty and parameter.kind not in VARIADIC
        is_needed = name in {"bootstrap", "handle"} or (function is eos.Processor and name in {"config", "topics"})
        if not is_required and not is_needed:
            continue
        if name in by_name:
            valid[name] = by_name[name]
        elif parameter.annotation is int:
            valid[name] = 1
        elif "Connection" in str(parameter.annotation):
            valid[name] = address
        else:
            valid[name] = "orders" if re.search("str|object", str(parameter.annotation)) else MagicMock()
    return valid


async def start(function, arguments):
    """Run a call up to its first result."""
    result = function(**arguments)
    if inspect.isawaitable(result):
        await result
    elif hasattr(result, "__anext__"):
        await anext(result)
    elif hasattr(result, "__aenter__"):
        async with result:
            pass


@pytest.mark.parametrize(("owner", "function", "parameter"), list(public_arguments()))
async def test_wrong_value_is_an_error_that_names_the_argument(instances, folder, *, owner, function, parameter):
    if owner is not None:
        function = getattr(instances[owner], function.__name__)
    arguments = valid_arguments(function, instances[testing.Broker].bootstrap_servers, folder)
    arguments[parameter.name] = wrong_value(parameter)
    name_or_option = OTHER_WORDS.get(parameter.name, parameter.name.replace("_", ".?"))
    with chdir(folder), pytest.raises((TypeError, ValueError, ExactlogError), match=f"(?i){name_or_option}"):
        await start(function, arguments)
