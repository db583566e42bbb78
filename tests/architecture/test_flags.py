"""Every boolean argument of the public API rejects the string "false", which Python treats as true."""

import importlib
import inspect
from functools import partial
from unittest.mock import MagicMock

import pytest

from exactlog.client.wire.admin import WireAdmin
from exactlog.client.wire.client import WireClient
from exactlog.client.wire.consumer import WireConsumer
from exactlog.client.wire.group_admin import WireGroupAdmin
from exactlog.core.model.flags import check_flags
from exactlog.journal import Journals
from exactlog.wal import Wal

PACKAGES = ("backup", "eos", "journal", "log", "pipeline", "wal")
EXEMPT = {
    "ExactlogDataSource.writer-overwrite",  # only Spark passes these two
    "ExactlogDataSource.streamWriter-overwrite",
    "copy_topics-fail_on_data_loss",  # it is parsed as a Spark option
    "Journal.erase-allow_remnants",  # it rejects everything but a bool
}
FORWARDING = (
    "BlockingJournal",
    "BlockingJournals",
    "BlockingProjection",
    "BlockingTransaction",
    "JournalTransaction",
    "SyncRegion",
    "SyncWal",
)
"""These classes pass their flags to a method that checks them. A mock would hide that, so their test uses none."""


def public_flags():
    modules = [importlib.import_module(f"exactlog.{name}") for name in PACKAGES]
    exported = [getattr(module, name) for module in modules for name in module.__all__ if name not in FORWARDING]
    for each in (*exported, WireAdmin, WireClient, WireConsumer, WireGroupAdmin):
        for name, function in inspect.getmembers(each) if inspect.isclass(each) else [("", each)]:
            if inspect.isfunction(function) and not name.startswith("_"):
                for flag, annotation in function.__annotations__.items():
                    case = f"{function.__qualname__}-{flag}"
                    if annotation in (bool, "bool") and flag != "return" and case not in EXEMPT:
                        yield pytest.param(function, flag, id=case)


async def start(function, **given):
    """Call a function with mocks for its other required arguments, and run it up to its first result."""
    required = {
        name: 1 if parameter.annotation is int else MagicMock()
        for name, parameter in inspect.signature(function).parameters.items()
        if parameter.default is parameter.empty and parameter.kind is not parameter.VAR_KEYWORD
    }
    result = function(**required | given)
    if inspect.isasyncgen(result):
        await anext(result)
    elif inspect.isawaitable(result):
        await result
    elif hasattr(result, "__aenter__"):
        await result.__aenter__()


@pytest.mark.parametrize(("function", "flag"), list(public_flags()))
async def test_string_false_is_rejected(function, flag):
    with pytest.raises(TypeError, match=f"{flag} must be True or False, not the str 'false'"):
        await start(function, **{flag: "false"})


def test_string_false_is_rejected_through_the_blocking_api():
    with Journals.open_sync("memory:") as journals, Wal.open_sync("memory:") as wal, journals.transaction() as txn:
        journal = journals["orders", "order-7"]
        calls = [
            ("backwards", lambda **flag: next(journal.read(**flag))),
            ("include_outdated", journal.latest_snapshot),
            ("allow_deleted", lambda **flag: journal.for_writing(int, max, **flag).__enter__()),
            ("allow_deleted", lambda **flag: txn.for_writing(journal, int, max, **flag).__enter__()),
            ("follow erasures", lambda **flag: next(journals.subscribe("orders", **flag))),
            ("erase allow_remnants", partial(journals.purge_expired, "orders")),
            ("dry_run allow_gaps", partial(journals.accept_log, "orders")),
            ("follow accept_loss", journals.projection("view", "orders", lambda _event, _txn: None).run),
            ("create read_only accept_loss", partial(wal.open_region, 1)),
            ("durable", partial(wal.open_region(1, create=True).mark_deleted, 1, 1)),
        ]
        for flags, call in calls:
            for flag in flags.split():
                with pytest.raises(TypeError, match=f"{flag} must be True or False"):
                    call(**{flag: "false"})


@pytest.mark.parametrize("wrong", ["0", "no", "Off", "False", "None", " ", "", "true"])
def test_only_a_string_is_rejected(wrong):
    accepted = {f"flag_{index}": value for index, value in enumerate([True, False, 0, 1, None])}
    with pytest.raises(TypeError, match=r"^last must be True or False"):
        check_flags(**accepted, last=wrong)
