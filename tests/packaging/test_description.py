"""The description that a package index shows."""

import re

from hatchling.metadata.core import ProjectMetadata
from hatchling.plugin.manager import PluginManager

from tests.architecture.snippets import blocks
from tests.architecture.tree import PROJECT


def test_description_has_the_examples_of_the_readme_and_no_relative_link():
    description = ProjectMetadata(str(PROJECT), PluginManager()).core.readme

    assert re.findall(r"\]\((?!https://).*", description) == []
    assert list(blocks(description)) == list(blocks((PROJECT / "README.md").read_text(encoding="utf-8")))
