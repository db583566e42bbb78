"""`cluster status`, and how members cope with a real etcd that needs a login, is slow or is full."""

import base64
import json
import urllib.request
from functools import partial

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from demo.etcd import Etcd
from exactlog import __version__
from exactlog.cli.exit_codes import ExitCode
from exactlog.cli.main import main
from exactlog.cluster.admin import hand_over, update_state
from exactlog.cluster.errors import EtcdUnavailableError
from exactlog.cluster.protocol.etcd_access import EtcdAccess
from exactlog.cluster.protocol.state_store import EtcdLogin, EtcdStateStore, split_login
from exactlog.cluster.shared_settings import shared_settings
from exactlog.core.cluster.cluster_state_format import ClusterState, MemberEntry, Position
from exactlog.core.cluster.timing import Timing
from exactlog.core.model.errors import ConfigError, UnavailableError
from exactlog.node.config import load_config
from exactlog.testing import Cluster
from tests.cluster.support import FAST, new_producer, numbered, produce
from tests.cluster.test_operation import NO_FAILOVER
from tests.cluster.test_repair import flip_bit, segment_of, wait_until_applied, write
from tests.support.waiting import wait_until

STATE = ClusterState(cluster_id="c", history="h", epoch=1, leader=None, in_sync=("a",), members=())


@pytest.fixture
def status(capsys, monkeypatch):
    """Return a function that runs the command. With a cluster, its state takes the place of etcd."""

    def run(*arguments, cluster=None):
        if cluster is not None:
            monkeypatch.setattr("exactlog.cli.commands.cluster._Etcd.store", lambda *_: cluster._store)
            monkeypatch.setenv("EXACTLOG_CLUSTER_ETCD", "http://127.0.0.1:1")
        capsys.readouterr()
        code = main(["cluster", "status", *arguments])
        return code, json.loads(capsys.readouterr().out or "null")

    return run


def conditions(report):
    return [member["condition"] for member in report["members"]]


@pytest.mark.slow
def test_status_shows_unreachable_members_and_fails_once_the_cluster_cannot_serve(status):
    with Cluster(config=FAST, member_config={3: {"cluster.lag.ms": 7000}}) as cluster:
        for arguments in ((), ("-b", cluster.address(2))):
            wait_until(lambda arguments=arguments: conditions(status(*arguments, cluster=cluster)[1]) == ["ok"] * 3)
            code, report = status(*arguments, cluster=cluster)
            assert (code, report["serving"], report["leader"], report["in_sync"]) == (0, True, 1, [1, 2, 3])
            assert report["warnings"] == ["cluster.lag.ms is 5000 on node 1, 5000 on node 2, 7000 on node 3"]
        cluster.kill(3)
        produce(new_producer(cluster.bootstrap_servers), "orders", [b"x"])
        code, report = status(cluster=cluster)
        assert (code, conditions(report)) == (0, ["ok", "ok", "unreachable"])
        assert report["members"][2]["entries_behind"] > 0
        cluster.kill(2)
        wait_until(lambda: status("--timeout", "1ms", cluster=cluster)[0] == ExitCode.UNAVAILABLE)
        cluster.kill(1)
        code, report = status("--timeout", "1ms", cluster=cluster)
        assert (code, report["serving"], conditions(report)) == (ExitCode.UNAVAILABLE, False, ["unreachable"] * 3)


def test_status_shows_the_release_that_each_member_runs_now(status, monkeypatch):
    def releases(*arguments):
        return [member["release"] for member in status("--timeout", "5s", *arguments, cluster=cluster)[1]["members"]]

    monkeypatch.setattr("exactlog.cluster.protocol.follower.__version__", "9.9.9")
    with Cluster(size=2, config=NO_FAILOVER) as cluster:
        assert releases() == [__version__, __version__]
        assert releases("-b", cluster.address(1)) == [__version__, "9.9.9"]

        cluster.kill(2)
        assert releases() == [__version__, None]
        wait_until(lambda: releases("-b", cluster.address(1)) == [__version__, None])

        monkeypatch.setattr("exactlog.cluster.protocol.follower.__version__", UNSET)  # too old to report it
        cluster.restart(2)
        wait_until(lambda: conditions(status("-b", cluster.address(1))[1]) == ["ok", "ok"])
        assert releases("-b", cluster.address(1)) == [__version__, None]


@pytest.mark.slow
def test_copy_is_throttled_shows_its_progress_and_does_not_hold_up_writes(status):
    with Cluster(config=FAST, member_config={3: {"cluster.copy.bytes.per.second": 1000}}) as cluster:
        producer = new_producer(cluster.bootstrap_servers)
        produce(producer, "orders", numbered(0, 30, 100_000))
        cluster.wipe(3)
        cluster.restart(3)
        copying = wait_until(lambda: status(cluster=cluster)[1]["members"][2], accept=lambda row: row["copy_bytes"])
        produce(producer, "orders", [b"during the copy"])
        assert copying["condition"] == "copying"
        assert status(cluster=cluster)[1]["members"][2]["copy_bytes_left"] > 2_000_000
        assert cluster.in_sync == [1, 2]


@pytest.mark.slow
def test_status_fails_and_names_a_file_that_is_damaged_on_all_members(status, monkeypatch):
    monkeypatch.setattr("exactlog.cluster.node.Timing", partial(Timing, scrub_pause_s=0.1))
    with Cluster(size=2, config=FAST) as cluster:
        write(cluster, 0, 20)
        wait_until_applied(cluster, 2)
        name = str(segment_of(cluster, 1).relative_to(cluster.data_dir(1)))
        intact = segment_of(cluster, 1).read_bytes()
        for node_id in (1, 2):
            cluster.stop(node_id)  # after a kill, the member would write the last entries again
            flip_bit(segment_of(cluster, node_id), 70)
        for node_id in (1, 2):
            cluster.restart(node_id)
        code, report = wait_until(
            lambda: status("--timeout", "1ms", cluster=cluster),
            accept=lambda result: name in (result[1]["problem"] or "") and len(result[1]["warnings"]) == 2,
        )
        assert (code, [name in each for each in report["warnings"]]) == (ExitCode.UNAVAILABLE, [True, True])
        segment_of(cluster, 2).write_bytes(intact)
        wait_until(lambda: status("--timeout", "1ms", cluster=cluster)[0] == 0)


@pytest.mark.slow
def test_status_shows_a_member_that_lacks_committed_entries_as_outdated(status, capsys):
    with Cluster(size=2, config=FAST) as cluster:
        cluster.kill(1)
        cluster.kill(2)
        update_state(cluster._store, lambda state: state.with_committed(Position(10**6, state.epoch)))
        cluster.restart(1)
        wait_until(lambda: conditions(status("--timeout", "1ms", cluster=cluster)[1]) == ["outdated", "unreachable"])
        assert main(["cluster", "status", "-b", cluster.address(1), "--timeout", "1s"]) == ExitCode.UNAVAILABLE
        assert "--etcd" in capsys.readouterr().err


def test_status_of_a_single_node_is_a_usage_error(status, exactlog_broker):
    assert status("-b", exactlog_broker.bootstrap_servers) == (ExitCode.USAGE, None)


@pytest.mark.parametrize(
    ("urls", "plain", "login"),
    [
        ("http://a:1,http://b:2", "http://a:1,http://b:2", None),
        ("http://u:p%40,@x@a:1, https://b:2", "http://a:1,https://b:2", EtcdLogin("u", "p@,@x")),
    ],
)
def test_login_is_split_from_urls(urls, plain, login):
    assert split_login(urls) == (plain, login)


def test_password_in_the_setting_is_rejected_without_repeating_it():
    with pytest.raises(ConfigError) as raised:
        EtcdStateStore("http://user:secret@127.0.0.1:1", "default", timeout_s=1)
    assert "secret" not in f"{raised.value} {raised.value.hint}"


@pytest.mark.slow
def test_member_without_etcd_says_so_in_its_metrics_and_probe():
    def get(path):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(cluster.http_url(1) + path) as response:
            return response.read().decode()

    with Cluster(size=1, http=True) as cluster:
        assert "exactlog_cluster_etcd_available 1.0" in get("/metrics")
        cluster.isolate(1)
        wait_until(lambda: "exactlog_cluster_etcd_available 0.0" in get("/metrics"))
        assert "etcd" in get("/readyz")
        cluster.heal()
        wait_until(lambda: "exactlog_cluster_etcd_available 1.0" in get("/metrics"))


def call(etcd, method, request):
    """Call etcd's JSON gateway."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"{etcd.url}/v3/{method}", json.dumps(request).encode()) as response:
        return json.load(response)


@pytest.mark.peer
def test_login_works_before_and_after_etcd_requires_it_and_after_its_token_expires(etcd_program, tmp_path, monkeypatch):
    prefix = {
        key: base64.b64encode(value).decode()
        for key, value in {"key": b"/exactlog/", "range_end": b"/exactlog0"}.items()
    }
    with Etcd(etcd_program, tmp_path) as etcd:
        store = EtcdStateStore(etcd.url, "early", timeout_s=30, login=EtcdLogin("member", "secret"))
        first = store.compare_and_set(0, STATE)
        for user in ("root", "member"):
            call(etcd, "auth/user/add", {"name": user, "password": "secret"})
            call(etcd, "auth/role/add", {"name": user})
            call(etcd, "auth/user/grant", {"user": user, "role": user})
        call(etcd, "auth/role/grant", {"name": "member", "perm": {"permType": "READWRITE", **prefix}})
        call(etcd, "auth/enable", {})
        second = store.compare_and_set(first.revision, replace(STATE, epoch=2))
        store._token = "expired.1"
        assert store.read() == second
        init = ["cluster", "init", "--data-dir", str(tmp_path / "data"), "--etcd", etcd.url]
        assert main(init) == ExitCode.NOT_ALLOWED
        for password, code in (("wrong", ExitCode.NOT_ALLOWED), ("secret", ExitCode.OK)):
            monkeypatch.setenv("EXACTLOG_CLUSTER_ETCD_PASSWORD", password)
            assert main([*init, "--etcd-user", "member"]) == code


@pytest.mark.peer
def test_probe_finds_the_nospace_alarm_and_changes_nothing(etcd_program, tmp_path, caplog):
    with Etcd(etcd_program, tmp_path) as etcd:
        store = EtcdStateStore(etcd.url, "full", timeout_s=30)
        access, stored = EtcdAccess(store), store.compare_and_set(0, STATE)
        alarm = {"memberID": call(etcd, "maintenance/status", {})["header"]["member_id"], "alarm": "NOSPACE"}
        call(etcd, "maintenance/alarm", {"action": "ACTIVATE", **alarm})
        access.probe(stored)
        assert access.read() == stored
        assert "NOSPACE" in access.problem
        assert "NOSPACE" in caplog.text
        call(etcd, "maintenance/alarm", {"action": "DEACTIVATE", **alarm})
        access.probe(stored)
        assert (access.problem, access.read()) == (None, stored)


def member_with(node_id, settings):
    shared = shared_settings(load_config(overrides=settings.items()), salt="h")
    return MemberEntry(node_id=node_id, directory_id=str(node_id), format_max=4, settings=shared)


def test_settings_that_a_failover_would_change_are_named_without_their_secrets():
    first = {"backup.url": "s3://secret/a", "http.token": "secret", "log.retention.ms": "90", "audit.log.file": "a"}
    second = {"http.token": "secret 2", "audit.log.file": "b", "port": "9192", "broker.rack": "b", "data.dir": "b"}
    older = MemberEntry(node_id=3, directory_id="3", format_max=3, settings={"cluster.lag.ms": "5000"})
    never_started = MemberEntry(node_id=4, directory_id="4", format_max=4)
    state = replace(STATE, members=(member_with(1, first), member_with(2, second), older, never_started))

    assert state.differing_settings() == [
        "backup.url is hidden value 1 on node 1, the default on node 2",
        "http.token is hidden value 1 on node 1, hidden value 2 on node 2",
        "retention.ms is 90 on node 1, -1 on node 2",
    ]
    assert "secret" not in repr(state)
    assert replace(STATE, members=(member_with(1, first), member_with(2, first))).differing_settings() == []


def test_member_of_release_1_differs_until_its_defaults_are_pinned():
    new = member_with(1, {})
    pins = dict.fromkeys(["offsets.retention.minutes", "transactional.id.expiration.ms"], "2147483647")
    pins["retention.ms"] = "-1"
    unpinned = {key: value for key, value in new.settings.items() if key not in pins}

    def differences(settings):
        old = MemberEntry(node_id=2, directory_id="2", format_max=4, settings=settings)
        return replace(STATE, members=(new, old)).differing_settings()

    assert differences(unpinned) == [f"{key} is {pins[key]} on node 1, the default on node 2" for key in sorted(pins)]
    assert differences(unpinned | pins) == []


@pytest.mark.slow
def test_doctor_warns_while_the_leader_cannot_use_etcd(tmp_path, monkeypatch, capsys):
    def fail():
        raise EtcdUnavailableError("timed out")

    def verdicts():
        main(["doctor", "--json", "--data-dir", str(tmp_path), "-b", cluster.bootstrap_servers, "--timeout", "30s"])
        return [row["verdict"] for row in json.loads(capsys.readouterr().out) if row["check"] == "failover"]

    with Cluster(size=2) as cluster, monkeypatch.context() as patch:
        assert verdicts() == []
        patch.setattr(cluster._store, "read", fail)
        wait_until(lambda: verdicts() == ["warn"])


@pytest.mark.slow
def test_handover_that_times_out_says_why(monkeypatch, caplog):
    with Cluster(size=2) as cluster:
        checking = replace(cluster._running[2][0]._member.health, condition="checking")
        monkeypatch.setattr("exactlog.cluster.protocol.member.Member.health", checking)
        cluster.restart(2)

        def failure():
            with pytest.raises(UnavailableError) as caught:
                hand_over(cluster._store, 2, timeout_s=2)
            return str(caught.value)

        wait_until(lambda: "still checking its files" in failure())
        assert "the handover to node 2 waits" in caplog.text
        cluster.kill(2)
        cluster.kill(1)
        assert "node 1 does not respond" in failure()
