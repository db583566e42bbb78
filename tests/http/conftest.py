import itertools

import pytest

from exactlog.testing import Broker
from tests.http.support import Http
from tests.peers.debian_programs import chromium
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import PeerMissingError

CHROMIUM_FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"]

_numbers = itertools.count()


@pytest.fixture(scope="module")
def broker():
    with Broker(http=True) as running:
        yield running


@pytest.fixture(scope="module")
def http(broker):
    return Http(broker.http_url)


@pytest.fixture
def topic(http):
    """The name of a new topic with one partition. Tests also use it to name groups, ids and keys."""
    name = f"topic-{next(_numbers)}"
    assert http.post("topics", {"name": name}).status == 201
    return name


@pytest.fixture(scope="module")
def playwright():
    with skip_without_peer():
        try:
            from playwright import sync_api
        except ModuleNotFoundError as error:
            raise PeerMissingError("Playwright is not installed; make test-full installs it") from error
    sync_api.expect.set_options(timeout=30_000)
    return sync_api


@pytest.fixture(scope="module")
def expect(playwright):
    return playwright.expect


@pytest.fixture(scope="module")
def browser(playwright):
    with skip_without_peer():
        executable, environment = chromium()
    with playwright.sync_playwright() as driver:
        launched = driver.chromium.launch(executable_path=executable, args=CHROMIUM_FLAGS, env=environment)
        yield launched
        launched.close()


@pytest.fixture
def errors():
    """Script errors, policy violations and failed loads. A test that expects some must clear them."""
    found = []
    yield found
    assert found == []


@pytest.fixture(scope="module")
def console_url(broker):
    return broker.http_url


@pytest.fixture
def page(browser, console_url, errors):
    context = browser.new_context(base_url=console_url, viewport={"width": 1200, "height": 760})
    opened = context.new_page()
    opened.on("pageerror", lambda error: errors.append(str(error)))
    opened.on("console", lambda message: errors.append(message.text) if message.type == "error" else None)
    yield opened
    context.close()
