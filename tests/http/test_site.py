"""The manual builds as a site without a broken link or anchor, and its search and tables work in a browser."""

import subprocess
import sys
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from importlib import import_module
from importlib.util import find_spec

import pytest

from tests.architecture.tree import PROJECT
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import PeerMissingError

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("browser"), pytest.mark.timeout(600)]

HAS_CLIPPED_TABLE = """[...document.querySelectorAll('table')].some(
    table => table.scrollWidth > table.parentElement.clientWidth + 1)"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with skip_without_peer():
        if find_spec("mkdocs") is None:
            raise PeerMissingError("MkDocs is not installed; make test-full installs it")
    folder = tmp_path_factory.mktemp("site")
    command = [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", folder]
    done = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return folder


@pytest.fixture
def tab(browser, site):
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=site)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        with browser.new_context(base_url=url, viewport={"width": 1280, "height": 800}) as context:
            yield context.new_page()
        server.shutdown()


def test_site_builds_strictly_and_documents_every_public_name(site):
    pages = {f"exactlog.{page.stem}": page.read_text() for page in site.glob("reference/api/*.html")}
    del pages["exactlog.index"]
    names = [(module, name) for module in pages for name in import_module(module).__all__]
    assert [(module, name) for module, name in names if f'id="{module}.{name}"' not in pages[module]] == []
    assert 'id="exactlog.client.Client.produce"' in pages["exactlog.client"]
    assert "This is internal" not in pages["exactlog.journal"]


def test_search_from_the_first_page_finds_a_guide(tab, expect):
    tab.goto("/")
    box = tab.get_by_placeholder("Search docs")
    expect(box).to_be_in_viewport(ratio=1)

    box.fill("backup")
    box.press("Enter")

    expect(tab.locator("#mkdocs-search-results").get_by_role("link", name="Backup and restore").first).to_be_visible()


@pytest.mark.parametrize("name", ["configuration", "cli", "metrics"])
def test_reference_tables_fit_a_laptop_screen(tab, name):
    tab.goto(f"/reference/{name}.html")
    tab.wait_for_selector(".wy-table-responsive")

    assert not tab.evaluate(HAS_CLIPPED_TABLE)
