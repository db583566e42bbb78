import logging
from contextlib import ExitStack

import pytest

from tests.contract.permissions.rights import Rights, broker_with


class Messages(logging.Handler):
    """Collects the warnings of the libraries, and the standard error of commands and Spark's workers."""

    def __init__(self, capsys):
        super().__init__(logging.WARNING)
        self.lines = []
        self._capsys = capsys

    def emit(self, record):
        if not record.name.startswith(("exactlog.broker", "exactlog.audit", "exactlog.node", "exactlog.storage")):
            self.lines.append(record.getMessage())

    def read_output(self):
        """Collect the standard error, and return the standard output."""
        output, errors = self._capsys.readouterr()
        self.lines += [line for line in errors.splitlines() if "User:alice" not in line]  # the broker's own reports
        return output

    def take(self):
        self.read_output()
        lines, self.lines = self.lines, []
        return lines


@pytest.fixture
def messages(capsys):
    handler = Messages(capsys)
    logging.getLogger("exactlog").addHandler(handler)
    yield handler
    logging.getLogger("exactlog").removeHandler(handler)


@pytest.fixture
def rights():
    return Rights()


@pytest.fixture
def broker(rights):
    with broker_with(rights) as running:
        yield running


@pytest.fixture
def prepared(broker, tmp_path, messages):
    """Return a function that sets up a job on new resources, as an administrator."""

    def prepare(kind):
        job = jobs.enter_context(kind(broker, tmp_path, messages))
        job.prepare()
        messages.take()
        job.user = "alice"
        return job

    with ExitStack() as jobs:
        yield prepare
