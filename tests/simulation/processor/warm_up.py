"""Does once, before any fork, the work that every process would otherwise repeat at its start."""

import gc
import importlib
import io
import logging
import pkgutil
from contextlib import redirect_stdout

from exactlog.eos import Processor
from exactlog.testing import Broker
from tests.simulation.processor.plan import GROUP, LETTERS
from tests.simulation.processor.programs import run_redrive

_LAZY_PACKAGES = ("exactlog.eos", "exactlog.sql")
_LAZY_MODULES = ("aiosqlite", "asyncpg", "sqlalchemy.dialects.postgresql", "sqlalchemy.dialects.sqlite")


def warm_up():
    """Import the modules that load on first use, and build the protocol's codecs. No thread remains."""
    for package in map(importlib.import_module, _LAZY_PACKAGES):
        for module in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            importlib.import_module(module.name)
    for name in _LAZY_MODULES:
        importlib.import_module(name)
    logging.disable()
    _send_the_usual_requests()
    logging.disable(logging.NOTSET)
    gc.collect()
    gc.freeze()  # a collection in a child would copy every page that has an object


def _send_the_usual_requests():
    def fail(_record, _transaction):
        raise ValueError("this record becomes a letter")

    with Broker() as broker, redirect_stdout(io.StringIO()):
        broker.produce("orders", "tea")
        config = broker.client_config() | {"log_level": 0}
        processor = Processor(config, group=GROUP, topics=["orders"], handle=fail, dead_letter_topic=LETTERS, retries=0)
        processor.run(follow=False)
        run_redrive(None, None, servers=broker.bootstrap_servers)
