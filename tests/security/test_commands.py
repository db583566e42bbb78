"""`exactlog user` and `exactlog acl`, against a broker and against a data directory."""

import io
import json
import sys

import pytest

from exactlog.cli.main import main
from exactlog.testing import Broker
from exactlog.wal import Wal
from tests.security.support import acl, logged_in

CONFIG = {"acl.enabled": True, "super.users": "User:ANONYMOUS;User:root"}


@pytest.fixture
def run(capsys, monkeypatch):
    def run_command(line, stdin=b""):
        """Return the exit code and the JSON output."""
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        code = main([*line.split(), "--json"])
        output = capsys.readouterr().out
        return code, json.loads(output) if output else None

    return run_command


@pytest.fixture(params=["broker", "directory"])
def target(request, tmp_path):
    if request.param == "directory":
        yield f"--data-dir {tmp_path}/data"
        return
    with Broker(config=CONFIG | {"in.memory": True}) as broker:
        yield f"-b {broker.bootstrap_servers}"


def test_users_are_added_listed_and_deleted(run, target):
    assert run(f"user add alice --password-stdin --iterations 5000 {target}", b"s3cret\n")[0] == 0
    assert run(f"user list {target}") == (
        0,
        [{"user": "alice", "mechanisms": ["SCRAM-SHA-256", "SCRAM-SHA-512"], "iterations": 5000}],
    )
    assert [run(f"user delete alice {target}")[0] for _ in range(2)] == [0, 3]
    assert run(f"user list {target}") == (0, [])


def test_acls_are_added_listed_and_deleted(run, target):
    _, added = run(
        f"acl add --principal alice --operation read --operation write --topic a --group a --prefixed {target}"
    )
    _, denied = run(f"acl add --principal User:* --operation all --cluster --deny --host 10.0.0.0/8 {target}")

    assert len(added) == 4
    assert denied == [
        {
            "principal": "User:*",
            "permission": "deny",
            "operation": "all",
            "resource_type": "cluster",
            "resource": "kafka-cluster",
            "pattern": "literal",
            "host": "10.0.0.0/8",
        }
    ]
    assert run(f"acl list {target}") == (0, added + denied)
    assert run(f"acl list --topic a {target}") == (0, added[:2])
    assert run(f"acl delete --principal alice --literal {target}")[0] == 3
    assert run(f"acl delete --principal alice {target}") == (0, added)
    assert run(f"acl list {target}") == (0, denied)


def test_user_and_acl_added_before_the_first_start_are_in_force(run, tmp_path):
    run(f"user add root --password-stdin --data-dir {tmp_path}", " pässword \r\n".encode())
    run(f"acl add --principal bob --operation read --topic orders --data-dir {tmp_path}")

    with Broker(tmp_path, config=CONFIG | {"listeners": "SASL_PLAINTEXT://:0"}) as broker:
        with logged_in(broker.port, "root", " pässword ") as client:
            assert client.acls() == [acl("bob", "READ", "TOPIC", "orders")]
        assert run(f"user list --data-dir {tmp_path}")[0] == 9


@pytest.mark.parametrize(("option", "partitions"), [("", None), ("--partitions 2", 2)])
def test_topic_create_succeeds_without_permission_to_describe(run, tmp_path, option, partitions):
    run(f"acl add --principal ANONYMOUS --operation create --topic orders --data-dir {tmp_path}")

    with Broker(tmp_path, config={"acl.enabled": True}) as broker:
        code, created = run(f"topic create orders {option} -b {broker.bootstrap_servers}")

    assert (code, created["created"], created["partitions"]) == (0, True, partitions)
    assert created["topic_id"] is not None


@pytest.mark.parametrize(
    ("line", "stdin", "code"),
    [
        ("user add alice", b"s3cret", 2),
        ("user add alice --password-stdin", b"\n", 2),
        ("user add alice --password-stdin", b"two\nlines", 2),
        ("user add alice --password-stdin", b"\xff", 2),
        ("user list", b"", 3),
        ("acl add --principal alice --topic a", b"", 2),
        ("acl add --principal alice --operation read --topic a*", b"", 2),
        ("acl add --principal alice --operation read --topic a --host example.test", b"", 2),
        ("acl add --principal user:alice --operation read --topic a --deny", b"", 2),
        ("acl delete --operation read", b"", 2),
    ],
)
def test_bad_input_creates_nothing(run, tmp_path, line, stdin, code):
    assert run(f"{line} --data-dir {tmp_path}/data", stdin) == (code, None)
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize(
    ("options", "is_warned"),
    [
        ("--principal intern-* --topic a", True),
        ("--principal bob --group pay*", True),
        ("--principal bob --transactional-id * --prefixed", True),
        ("--principal User:* --group * --topic *", False),
    ],
)
def test_star_that_is_not_a_wildcard_gets_a_warning(capsys, tmp_path, options, is_warned):
    assert main(f"acl add --deny --operation read {options} --data-dir {tmp_path}".split()) == 0

    assert ("matches only a literal *" in capsys.readouterr().err) is is_warned


def test_commands_and_the_wal_need_no_permission_to_describe_configs(run, tmp_path):
    with Broker(tmp_path) as broker, Wal.open_sync(f"kafka://{broker.bootstrap_servers}", namespace="orders") as wal:
        broker.create_topic("orders")
        wal.open_region(1, create=True)
    resources = "--topic orders --group orders --transactional-id orders --prefixed"
    run(f"acl add --principal ANONYMOUS --operation read --operation write {resources} --data-dir {tmp_path}")

    with Broker(tmp_path, config={"acl.enabled": True}) as broker:
        at = f"-b {broker.bootstrap_servers}"
        assert run(f"produce orders -p 0 {at}", b'{"value": "paid"}\n')[0] == 0
        assert run(f"group reset-offsets orders-app orders --to start {at}")[0] == 0
        for options in ("", "-g orders-app"):
            assert [each["value"] for each in run(f"consume orders -n 1 {options} {at}")[1]] == ["paid"]
        assert run(f"topic describe orders {at}")[1]["configs"] == []
        with Wal.open_sync(f"kafka://{broker.bootstrap_servers}", namespace="orders") as wal:
            assert wal.open_region(1).write(1, [b"entry"]) == 1
