import pytest

from exactlog.testing import Broker, Security
from tests.backup.support import backed_up_broker, values

ALLOW_ALICE = ("acl", "add", "--principal", "User:alice", "--operation", "read", "--topic", "orders")


def test_backup_commands_list_verify_and_restore_what_now_has_stored(run, tmp_path):
    url = (tmp_path / "my backup").as_uri()
    with backed_up_broker(tmp_path / "data", url) as broker:
        cuts = []
        for line in (b"first\n", b"second\n"):
            run("topic", "create", "orders", "-b", broker.bootstrap_servers)
            run("produce", "orders", "-b", broker.bootstrap_servers, stdin=line)
            cuts.append(run("backup", "now", "-b", broker.bootstrap_servers).value)
        assert run("backup", "create", url, "--data-dir", tmp_path / "data").code == 9

    listed = {row["cut"]: row for row in run("backup", "list", url, "--json").value}
    assert [listed[cut["cut"]]["time"] for cut in cuts] == [cut["time"] for cut in cuts]
    verified = run("backup", "verify", url, "--work-dir", tmp_path).value
    assert (verified["records"], verified["cuts_checked"]) == (2, len(listed))
    assert run("backup", "restore", url, "--data-dir", tmp_path / "early", "--time", cuts[0]["time"]).code == 0
    assert values(tmp_path / "early", "orders") == [b"first"]
    assert run("backup", "create", url, "--data-dir", tmp_path / "data", "--retention", "0s").code == 0
    assert len(run("backup", "list", url).value) == 1

    failures = {
        ("restore", url, "--data-dir", tmp_path / "early"): (4, "directory-not-empty"),
        ("create", url, "--data-dir", tmp_path / "early"): (4, "backup-conflict"),
        ("restore", url, "--data-dir", tmp_path / "x", "--time", "-1h"): (3, "not-found"),
        ("restore", url, "--data-dir", tmp_path / "x", "--time", "noon"): (2, "usage"),
        ("verify", url, "--time", "-1h", "--cut", "1"): (2, "usage"),
        ("list", "ftp://bucket"): (2, "invalid-url"),
        ("now",): (2, "invalid-config"),
    }
    for arguments, expected in failures.items():
        failed = run("backup", *arguments)
        assert (failed.code, failed.error["code"]) == expected, arguments
    for path in (tmp_path / "my backup" / "data").iterdir():
        path.unlink()
    assert run("backup", "verify", url).code == 7


@pytest.mark.slow
def test_restore_keeps_users_and_acls_and_only_an_administrator_can_request_a_cut(run, tmp_path):
    security = Security({"admin": "secret"}, protocol="SASL_PLAINTEXT", acls=True)

    def run_as(broker, user, *arguments):
        properties = {**security.client_config(), "sasl.username": user, "sasl.password": "secret"}
        options = [part for name, value in properties.items() for part in ("-X", f"{name}={value}")]
        return run(*arguments, "-b", broker.bootstrap_servers, *options, stdin=b"secret\n")

    with Broker(tmp_path / "data", config={"backup.url": str(tmp_path / "backup")}, security=security) as broker:
        assert run_as(broker, "admin", "user", "add", "alice", "--password-stdin").code == 0
        assert run_as(broker, "admin", *ALLOW_ALICE).code == 0
        acls = run_as(broker, "admin", "acl", "list").value
        assert run_as(broker, "alice", "backup", "now").code == 5
        assert run_as(broker, "admin", "backup", "now").code == 0
        broker.kill()
    run("backup", "restore", tmp_path / "backup", "--data-dir", tmp_path / "restored")

    assert (tmp_path / "restored" / "catalog.db").stat().st_mode & 0o007 == 0
    assert all(path.stat().st_mode & 0o007 == 0 for path in (tmp_path / "backup" / "data").iterdir())
    with Broker(tmp_path / "restored", security=security) as broker:
        assert run_as(broker, "alice", "topic", "list").code == 0
        assert run_as(broker, "admin", "acl", "list").value == acls != []
