"""The I/O thread runs tasks one at a time until it is stopped."""

import threading

import pytest

from exactlog.storage.group_commit.io_thread import IoThread


def test_tasks_run_in_order_on_one_thread_and_stop_waits_for_them():
    thread, done = IoThread(), []
    for number in range(100):
        thread.submit(lambda number=number: done.append((number, threading.current_thread().name)))
    thread.stop()

    assert done == [(number, "exactlog-round") for number in range(100)]


def test_submit_after_stop_raises():
    thread, done = IoThread(), []
    thread.submit(lambda: done.append("before"))
    thread.stop()
    with pytest.raises(RuntimeError, match="stopped"):
        thread.submit(lambda: done.append("after"))
    thread.stop()

    assert done == ["before"]


def test_failing_task_is_logged_and_the_next_one_runs(caplog):
    thread, done = IoThread(), []

    def break_down():
        raise SystemExit

    thread.submit(break_down)
    thread.submit(lambda: done.append("next"))
    thread.stop()

    assert done == ["next"]
    assert "SystemExit" in caplog.text


def test_caller_runs_the_tasks_until_a_thread_can_start(monkeypatch):
    thread, done = IoThread(), []

    def reject(_):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    def record_thread():
        done.append(threading.current_thread().name)

    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", reject)
        thread.submit(record_thread)
        assert thread.is_idle
    thread.submit(record_thread)
    thread.stop()

    assert done == [threading.current_thread().name, "exactlog-round"]


def test_unused_thread_stops_immediately():
    IoThread().stop()
