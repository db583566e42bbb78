"""The manual builds as a site without a broken link or anchor, and the site has the Python API reference."""

import subprocess
import sys
from importlib import import_module
from importlib.util import find_spec

import pytest

from tests.architecture.tree import PROJECT
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import PeerMissingError


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_site_builds_strictly_and_documents_every_public_name(tmp_path):
    with skip_without_peer():
        if find_spec("mkdocs") is None:
            raise PeerMissingError("MkDocs is not installed; make test-full installs it")
    command = [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", tmp_path]

    done = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stderr
    pages = {f"exactlog.{page.stem}": page.read_text() for page in tmp_path.glob("reference/api/*.html")}
    del pages["exactlog.index"]
    names = [(module, name) for module in pages for name in import_module(module).__all__]
    assert [(module, name) for module, name in names if f'id="{module}.{name}"' not in pages[module]] == []
    assert 'id="exactlog.client.Client.produce"' in pages["exactlog.client"]
    assert "This is internal" not in pages["exactlog.journal"]
