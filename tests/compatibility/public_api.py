"""Lists the public interface of exactlog, one entry per line.

`make release` saves the entries that the manual shows, and every stored setting, as `released_api.txt`.
"""

import enum
import importlib
import inspect
import pkgutil
import re
from pathlib import Path

import click

from exactlog.cli.main import cli
from exactlog.core.config.broker_keys import BROKER_CONFIG_KEYS
from exactlog.core.config.group_configs import GroupConfig
from exactlog.core.config.inert_keys import INERT_BROKER_KEYS
from exactlog.core.config.topic_configs import TopicConfig
from tests.compatibility.public_identifiers import identifier_entries

MODULES = """
    exactlog exactlog.client exactlog.core.model.errors exactlog.eos exactlog.journal exactlog.journal.eventsourcing
    exactlog.log exactlog.pipeline exactlog.testing exactlog.testing.check exactlog.testing.faults
    exactlog.testing.history exactlog.testing.journal_store_contract exactlog.testing.pytest_plugin
    exactlog.testing.workload exactlog.testing.workload_wire exactlog.wal exactlog.backup exactlog.errors
    exactlog.monitoring
"""
NAMED_IN_GUIDES = ("exactlog.journal.stores.store_url:journal_store",)
"""Public names in modules that are otherwise internal."""
STORED_SETTINGS = {
    "dynamic": [key for key in BROKER_CONFIG_KEYS if key.is_dynamic],
    "group": GroupConfig.declared_keys,
    "topic": TopicConfig.declared_keys,
}


def signature_of(value):
    """Return the signature without annotations and with `...` for each default, or None if Python cannot find one."""
    if isinstance(value, enum.EnumType):
        value = type(value).__call__.__get__(value)  # The class itself reports only `(*values)`.
    try:
        parameters = inspect.signature(value).parameters.values()
    except TypeError, ValueError:
        return None
    return inspect.Signature(
        [p.replace(annotation=p.empty, default=p.empty if p.default is p.empty else ...) for p in parameters]
    )


def python_entries():
    def entry(path, value):
        return f"python {path}{signature_of(value) or ''}".replace("Ellipsis", "...")

    for path in NAMED_IN_GUIDES:
        yield entry(path, pkgutil.resolve_name(path))
    for module in map(importlib.import_module, MODULES.split()):
        defined = [name for name, value in vars(module).items() if getattr(value, "__module__", "") == module.__name__]
        for name in getattr(module, "__all__", [name for name in defined if not name.startswith("_")]):
            value = getattr(module, name)
            yield entry(f"{module.__name__}:{name}", value)
            for base in value.__mro__ if inspect.isclass(value) else ():
                for member in vars(base) if base.__module__.startswith("exactlog") else ():
                    if not member.startswith("_"):
                        found = getattr(value, member)
                        yield entry(f"{module.__name__}:{name}.{member}", found if inspect.isroutine(found) else None)


def command_entries(command=cli, path="command exactlog"):
    yield path
    for option in command.params:
        if isinstance(option, click.Option):
            yield from (f"{path} {flag}" for flag in (*option.opts, *option.secondary_opts))
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from command_entries(command.get_command(context, name), f"{path} {name}")


def setting_entries():
    for kind, keys in (("broker", BROKER_CONFIG_KEYS), *STORED_SETTINGS.items()):
        yield from (f"setting {kind} {name}" for key in keys for name in (key.name, *key.aliases))
    yield from (f"setting dynamic {name}" for name, key in INERT_BROKER_KEYS.items() if key.is_dynamic)


def name_in(entry):
    """Return an entry's own name, as a user would type it."""
    kind, *words = entry.partition("(")[0].removesuffix(" of the registry").split()
    return re.split(r"[:.]", words[-1])[-1] if kind in {"python", "field"} else words[-1]


def words_in(text):
    """Return the names in a text, both whole, such as `retention.ms`, and divided at their dots."""
    return {*re.findall(r"[\w-]+(?:\.[\w-]+)*", text), *re.findall(r"[\w-]+", text)}


def documented(entries, project):
    pages = [
        project / "README.md",
        *(page for page in project.glob("docs/**/*.md") if "contributors" not in page.parts),
    ]
    shown = words_in("\n".join(page.read_text(encoding="utf-8") for page in pages))
    always = ("route ", *(f"setting {kind} " for kind in STORED_SETTINGS))  # the API's own document shows the routes
    return [entry for entry in entries if entry.startswith(always) or name_in(entry) in shown]


if __name__ == "__main__":
    found = {*python_entries(), *command_entries(), *setting_entries(), *identifier_entries()}
    print(*documented(sorted(found), Path(__file__).parents[2]), sep="\n")
