"""The names that the last release's manual shows still work, unless the changelog gives the step for them."""

import pkgutil
import re
from pathlib import Path

import pytest

from exactlog import __version__
from exactlog.core.cluster.cluster_state_format import FORMAT_VERSION
from tests.compatibility.public_api import (
    MODULES,
    STORED_SETTINGS,
    command_entries,
    name_in,
    setting_entries,
    signature_of,
    words_in,
)
from tests.compatibility.public_identifiers import identifier_entries, metric_sources
from tools.api_pages import PAGES

RELEASED = Path(__file__).with_name("released_api.txt").read_text().splitlines()
RELEASED_CLUSTER_FORMAT = 5
UNRELEASED = (Path(__file__).parents[2] / "CHANGELOG.md").read_text("utf-8").partition(f"\n## {__version__} ")[0]
ANNOUNCED = words_in(" ".join(re.findall(r"`([^`]+)`", UNRELEASED)))


def parse_signature(parameters):
    return signature_of(eval(f"lambda {parameters}: None"))


def rejects_an_old_call(old, new):
    """Whether `new` rejects, or assigns to other parameters, the shortest or the longest calls that `old` accepts."""
    named = [p for p in old.parameters.values() if p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)]
    for passed in (named, [p for p in named if p.default is p.empty]):
        for by_keyword in (False, True):
            positional = [
                p.name
                for p in passed
                if p.kind is p.POSITIONAL_ONLY or (p.kind is not p.KEYWORD_ONLY and not by_keyword)
            ]
            try:
                new.bind(*positional, **{p.name: None for p in passed if p.name not in positional})
            except TypeError:
                return True
            if list(new.parameters)[: len(positional)] != positional:
                return True
    return False


def test_released_commands_settings_codes_routes_metrics_and_spark_options_exist():
    current = {*command_entries(), *setting_entries(), *identifier_entries()}

    missing = [line for line in RELEASED if not line.startswith("python ") and line not in current]

    assert [line for line in missing if name_in(line) not in ANNOUNCED] == []


def test_release_records_every_module_of_the_api_reference():
    assert set(PAGES) - set(MODULES.split()) == set()


def test_metric_names_are_written_out_so_that_a_release_records_them():
    composed = re.compile(r'(?:counter|gauge|histogram|MetricFamily)\(\s*f".*')

    assert [call for text in metric_sources() for call in composed.findall(text)] == []


@pytest.mark.parametrize("kind", STORED_SETTINGS)
def test_new_stored_setting_declares_a_cluster_format_that_keeps_the_last_release_out(kind):
    new = [key for key in STORED_SETTINGS[kind] if f"setting {kind} {key.name}" not in RELEASED]

    assert [key.name for key in new if not RELEASED_CLUSTER_FORMAT < key.cluster_format <= FORMAT_VERSION] == []


def exists(path):
    module, _, name = path.partition(":")
    return hasattr(pkgutil.resolve_name(module), name)


def unannounced_break(entry, announced):
    """Return how a Python name has changed, or None if it still works or the changelog names what was removed."""
    path, has_signature, parameters = entry.removeprefix("python ").partition("(")
    try:
        current = signature_of(pkgutil.resolve_name(path))
    except AttributeError:
        if not exists(owner := re.sub(r"(:\w+).*", r"\1", path)):
            path = owner
        return None if name_in(f"python {path}") in announced else f"{path} is missing"
    if not has_signature or not current:
        return None
    old = parse_signature(parameters[:-1])
    removed = old.parameters.keys() - current.parameters.keys()
    if (removed and removed <= set(announced)) or not rejects_an_old_call(old, current):
        return None
    return f"{entry} is now {current}"


def test_released_python_names_exist_and_accept_the_released_calls():
    found = [unannounced_break(line, ANNOUNCED) for line in RELEASED if line.startswith("python ")]

    assert [each for each in found if each] == []


@pytest.mark.parametrize(
    ("entry", "name"),
    [
        ("python exactlog.testing:Removed", "Removed"),
        ("python exactlog.testing:Removed.member", "Removed"),
        ("python exactlog.testing:Broker.removed", "removed"),
        ("python exactlog.testing:Broker.create_topic(self, name, *, removed=...)", "removed"),
    ],
)
def test_removed_name_passes_only_if_the_changelog_has_it(entry, name):
    assert unannounced_break(entry, {"Broker", "create_topic"})
    assert unannounced_break(entry, {name}) is None


@pytest.mark.parametrize(
    ("new", "is_broken"),
    [
        ("a, b=..., *, c=...", False),
        ("a, b=..., d=..., *, c=..., e=...", False),
        ("a, b=...", True),
        ("a, b, *, c=...", True),
        ("a, d=..., b=..., *, c=...", True),
        ("a, *, b=..., c=...", True),
        ("x, b=..., *, c=...", True),
        ("a, b=..., *, c=..., d", True),
    ],
)
def test_signature_comparison_allows_additions_only(new, is_broken):
    assert rejects_an_old_call(parse_signature("a, b=..., *, c=..."), parse_signature(new)) is is_broken
