"""The demos and the tests ignore the variables that name a user's own systems."""

import pytest

from demo.environment import isolate


def test_settings_of_other_systems_are_removed_and_those_of_downloads_are_kept():
    foreign = dict.fromkeys(["EXACTLOG_BOOTSTRAP", "AWS_PROFILE", "SPARK_HOME", "PYSPARK_PYTHON", "PGSSLMODE"], "x")
    needed = dict.fromkeys(["HTTPS_PROXY", "PIP_INDEX_URL", "JAVA_HOME", "EXACTLOG_INTERPRETED"], "x")
    environment = foreign | needed

    isolate(environment)

    assert environment.keys().isdisjoint(foreign)
    assert needed.items() <= environment.items()


@pytest.mark.parametrize(
    ("given", "exempt"), [("", "localhost,127.0.0.1,::1"), (".corp", ".corp,localhost,127.0.0.1,::1"), ("*", "*")]
)
def test_loopback_is_exempt_from_proxies(given, exempt):
    environment = {"NO_PROXY": given}

    isolate(environment)

    assert environment["no_proxy"] == environment["NO_PROXY"] == exempt


def test_child_process_keeps_what_its_parent_set():
    environment = {}
    isolate(environment)
    environment["EXACTLOG_COMMIT_ENGINE"] = "files"

    isolate(environment)

    assert environment["EXACTLOG_COMMIT_ENGINE"] == "files"
