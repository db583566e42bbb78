"""A missing permission never changes the result of a library or a job in silence."""

import re
from pathlib import Path
from traceback import format_exception_only
from typing import NamedTuple

import pytest
from eventsourcing.persistence import PersistenceError

from exactlog.errors import ExactlogError
from tests.contract.permissions.jobs import JOBS, Processing
from tests.contract.permissions.rights import ALWAYS

MANUAL = Path(__file__).parents[3] / "docs/reference/acls.md"
SESSION_MS = 61_000
"""A denied run cannot leave its group or abort its transaction, so the next one would wait for their timeouts."""


class Outcome(NamedTuple):
    """A run's data, its messages without the names of its own resources, and their whole text."""

    data: tuple
    findings: set
    text: str


def outcome_of(job):
    try:
        job.run()
    except (ExactlogError, PersistenceError) as error:
        job.messages.lines.append("".join(format_exception_only(error)))
    lines = job.messages.take()
    with job.as_admin():
        data = tuple(job.data())
    job.messages.take()
    return Outcome(data, {re.sub(r"\d+", "0", line.replace(job.name, "@")) for line in lines}, "\n".join(lines))


def cases(withdrawals=lambda kind: [()]):
    for kind in JOBS:
        marks = [pytest.mark.slow] if issubclass(kind, Processing) else []
        for withdrawn in withdrawals(kind):
            yield pytest.param(kind, withdrawn, id="-".join([kind.__name__, *withdrawn]).replace(" ", "_"), marks=marks)


def each_right(kind):
    return [(right,) for right in kind.rights()]


def each_resource(kind):
    """Group the rights by resource, because any one of them keeps it visible."""
    resources = dict.fromkeys(right.partition(" ")[2] for right in kind.rights())
    return [tuple(right for right in kind.rights() if right.partition(" ")[2] == each) for each in resources]


@pytest.fixture
def administrators(prepared, kind):
    job = prepared(kind)
    with job.as_admin():
        outcome = outcome_of(job)
    assert outcome.data == kind.expected, outcome.text
    return outcome


@pytest.fixture
def check(prepared, rights, kind, withdrawn, administrators):
    def run_without_rights(during):
        """Check a run, and a second one with all rights. Return the number of requests that needed the rights."""
        with prepared(kind) as job:
            rights.grant(kind.rights(), job.name, withdrawn=withdrawn, during=during)
            outcome = outcome_of(job)
            request_count = rights.request_count
            if outcome.data != administrators.data or administrators.findings - outcome.findings:
                assert any(job.is_named(right, outcome.text) for right in withdrawn), (during, outcome)
            if set(withdrawn).isdisjoint(kind.unguarded):
                rights.grant(kind.rights(), job.name)
                job.broker.clock.advance_ms(SESSION_MS)
                later = outcome_of(job)
                assert later.data == administrators.data, (during, outcome.text, later.text)
        return request_count

    return run_without_rights


@pytest.mark.parametrize("kind", JOBS)
def test_manual_lists_the_operations_of_each_job(kind):
    row = next(line for line in MANUAL.read_text().splitlines() if line.startswith(f"| {kind.row}"))
    _, _, topics, others, _ = row.split("|")

    for operation, resource, _ in map(str.split, kind.rights()):
        assert operation in re.findall(r"[\w-]+", topics if resource == "topic" else others)


@pytest.mark.parametrize(("kind", "withdrawn"), list(cases()))
def test_rights_of_the_manual_give_an_administrators_data_and_warnings(
    prepared, rights, kind, administrators, withdrawn
):
    job = prepared(kind)
    rights.grant(kind.rights(), job.name, withdrawn=withdrawn)

    assert outcome_of(job)[:2] == administrators[:2]


@pytest.mark.parametrize(("kind", "withdrawn"), list(cases(lambda kind: [kind.added] if kind.added else [])))
def test_rights_of_the_previous_release_still_work_and_cause_a_warning(prepared, rights, kind, withdrawn):
    job = prepared(kind)
    rights.grant(kind.released, job.name)

    outcome = outcome_of(job)

    assert outcome.data == (kind.expected_with_released or kind.expected)
    assert any(job.is_named(right, outcome.text) for right in withdrawn), outcome.text


@pytest.mark.sample(20)
@pytest.mark.parametrize(("kind", "withdrawn"), list(cases(each_right)))
def test_missing_right_changes_nothing_or_is_named(check):
    check(ALWAYS)


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(("kind", "withdrawn"), list(cases(each_resource)))
def test_rights_that_are_withdrawn_at_any_request_and_given_back_lose_no_progress(check, kind, withdrawn):
    request_count = check(range(0))
    for number in range(request_count):
        check(range(number, number + 1))
    for number in range(1, request_count, 4):  # the rest of the run is denied too, including its cleanup
        check(ALWAYS[number:])
