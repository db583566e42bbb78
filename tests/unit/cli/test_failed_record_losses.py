"""The reports of deletions name pending dead letters, failed jobs, members without a commit, and a compaction."""
# ruff: noqa: F401, F811  the fixtures are imported

import json
import shlex

import pytest
from confluent_kafka import Consumer

from exactlog.cli.main import main
from exactlog.client import NewRecord, TopicPartition, pending_letters
from exactlog.client.unread_losses import find_losses
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.testing import Broker
from tests.support.denying_authorizer import DenyingAuthorizer, broker_with
from tests.support.job_queues import COPY, ENABLE, JobQueue, add_processor_letter, configure
from tests.support.raw_client import RawClient
from tests.support.waiting import wait_until
from tests.unit.cli.test_topic_reports import DAY_MS, Clicks, clicks, losses

LETTERS = "Group billing loses 3 dead letters that wait for a redrive."


def add_letters(clicks, count=3):
    """Make `clicks` the dead-letter topic of the group `billing`, which reads `orders`."""
    clicks.broker.create_topic("orders")
    clicks.commit("billing", 0, "orders")
    for _ in range(count):
        add_processor_letter(clicks.broker, "clicks", b"tea")


def redrive(clicks, *arguments):
    assert main(["group", "redrive", *arguments, "--yes", "-b", clicks.broker.bootstrap_servers]) == 0


def archive(clicks, folder, *flags, to="end"):
    """Return the error code of an archive, or None, and its messages."""
    command = ["topic", "trim", "clicks", "--to", str(to), "--archive", str(folder), "--yes", *flags]
    code = main([*command, "-b", clicks.broker.bootstrap_servers])
    messages = clicks._capsys.readouterr().err
    return json.loads(messages.splitlines()[-1])["error"]["code"] if code else None, messages


@pytest.fixture
def queue(clicks):
    """A share group that reads `clicks`, and whose letters have no copy."""
    with RawClient(clicks.broker.port) as raw:
        yield JobQueue(clicks.broker, raw, {COPY: "false"}, topic=raw.create_topic("clicks"))


@pytest.mark.parametrize("command", ["alter -c retention.ms=1h", "trim --to end", "delete"])
def test_preview_names_dead_letters_until_they_are_redriven(clicks, command):
    add_letters(clicks)
    clicks.broker.clock.advance_ms(DAY_MS)

    assert losses(clicks.run(f"{command} --dry-run")) == [LETTERS]
    assert clicks.count() == 3

    redrive(clicks, "billing", "--topic", "clicks")
    assert losses(clicks.run(f"{command} --dry-run")) == []
    add_processor_letter(clicks.broker, "clicks", b"tea")
    assert losses(clicks.run("trim --to end --dry-run")) == [
        "Group billing loses 1 dead letter that waits for a redrive."
    ]


def test_deletion_reports_its_losses_and_its_dry_run_fails_for_a_missing_topic(clicks):
    add_letters(clicks)

    assert losses(clicks.run("delete --yes")) == [LETTERS]
    assert json.loads(clicks.out)["deleted"] is True
    assert json.loads(clicks.run("delete --dry-run", code=3))["error"]["code"] == "not-found"


@pytest.mark.parametrize(("before", "after"), [(0, 50), (50, 0)])
def test_letters_are_found_at_either_end_of_other_records(clicks, monkeypatch, before, after):
    monkeypatch.setattr(pending_letters, "SAMPLED_OFFSETS", 1)
    clicks.write(*[0] * before)
    add_letters(clicks, 15)
    clicks.write(*[0] * after)

    assert losses(clicks.run("delete --dry-run")) == [LETTERS.replace("3", "15")]


def test_search_that_runs_out_of_time_says_so(clicks):
    add_letters(clicks)

    found = clicks.call(lambda client: find_losses(client, {TopicPartition("clicks", 0): 3}, search_s=0))

    assert found.unknown == ["Topic clicks may have dead letters that were not counted: it is too large to search."]


def test_archive_takes_pending_letters_only_with_accept_loss(clicks, tmp_path_factory):
    folder = tmp_path_factory.mktemp("archives")
    add_letters(clicks)

    code, messages = archive(clicks, folder / "first")
    assert (code, LETTERS in messages, clicks.count()) == ("records-lost", True, 3)
    assert archive(clicks, folder / "first", "--accept-loss", to=1)[0] is None
    redrive(clicks, "billing", "--topic", "clicks")
    assert archive(clicks, folder / "second")[0] is None
    assert clicks.count() == 0


def test_archive_leaves_failed_jobs_until_their_redrive(clicks, queue, tmp_path_factory):
    folder = tmp_path_factory.mktemp("archives")
    queue.fail(b"a", b"b")

    code, messages = archive(clicks, folder, to=1)
    assert code == "records-lost"
    assert f"Group {queue.group} loses 1 failed job that waits for a redrive." in messages

    redrive(clicks, queue.group)
    assert archive(clicks, folder, to=2)[0] is None
    assert queue.jobs() == [b"a", b"b"]


def test_failed_job_is_no_loss_if_its_letter_has_a_copy_or_it_is_from_a_deleted_topic(clicks, queue):
    queue.fail(b"old")
    queue.recreate_topic()
    queue.configure({COPY: "true"})
    queue.fail(b"copied")

    assert losses(clicks.run("delete --dry-run")) == []


def test_failed_job_is_named_while_its_letter_cannot_be_written(clicks, queue):
    assert configure(queue.raw, queue.letter_topic.name, {ENABLE: "false"}, resource_type=2) == 0
    queue.add(b"a")
    queue.reject_all()
    queue.wait_until_blocked()

    assert losses(clicks.run("delete --dry-run")) == [f"Group {queue.group} loses up to 1 unread record."]


def test_member_without_a_commit_is_named_and_stops_no_archive(clicks, tmp_path_factory):
    clicks.write(3, 3)
    clicks.broker.create_topic("other")
    settings = {**clicks.broker.client_config(), "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    with Consumer({**settings, "group.id": "mailer"}) as mailer, Consumer({**settings, "group.id": "other"}) as other:
        for consumer, topic in ((mailer, "clicks"), (other, "other")):
            consumer.subscribe([topic])
            wait_until(lambda consumer=consumer: consumer.poll(0.1) or consumer.assignment())

        code, messages = archive(clicks, tmp_path_factory.mktemp("archives"))

    reason = "because it reads the topic but has committed no offset there."
    assert (code, losses(messages)) == (None, [f"Group mailer can lose up to 2 unread records, {reason}"])


def test_letters_whose_progress_is_hidden_are_named_and_stop_no_archive(capsys, tmp_path, clean_environment):
    authorizer = DenyingAuthorizer()
    with broker_with(authorizer) as broker:
        clicks = Clicks(broker, capsys)
        add_letters(clicks)
        authorizer.deny(Operation.DESCRIBE, ResourceType.GROUP, "billing.exactlog-redrive")

        code, messages = archive(clicks, tmp_path)

    assert code is None
    assert "Group billing has 3 dead letter(s) there that may wait for a redrive." in messages


def test_jobs_whose_letters_may_not_be_read_are_named_and_stop_no_archive(capsys, tmp_path, clean_environment):
    authorizer = DenyingAuthorizer()
    with broker_with(authorizer) as broker, RawClient(broker.port) as raw:
        queue = JobQueue(broker, raw, {COPY: "false"}, topic=raw.create_topic("clicks"))
        queue.fail(b"a")
        authorizer.deny(Operation.READ, ResourceType.TOPIC, queue.letter_topic.name)

        code, messages = archive(Clicks(broker, capsys), tmp_path)

    assert code is None
    assert f"Group {queue.group} may have failed jobs that were not counted" in messages


@pytest.mark.parametrize("policy", ["compact", "compact,delete"])
def test_change_to_compaction_names_what_it_can_delete(clicks, policy):
    add_letters(clicks)
    clicks.commit("audit", 1)
    clicks.commit("done", 3)

    report = clicks.run(f"alter -c cleanup.policy={policy}")

    assert "Compaction deletes each record of topic clicks that has no key" in report
    assert "keeps all" not in report
    assert losses(report) == [
        "Group audit can lose up to 2 unread records to compaction.",
        "Group billing can lose up to 3 dead letters that wait for a redrive to compaction.",
    ]
    assert "ompaction" not in clicks.run("alter -c cleanup.policy=compact")
