import html
import re
from urllib.parse import urljoin

import pytest

from exactlog.testing import Broker, Security
from tests.registry.support import SCHEMA_PAGES, Api
from tests.registry.test_security import Secured
from tests.security.support import QUICK, USERS

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("registry-security")]


@pytest.fixture(scope="module")
def secured():
    with Broker(registry=True, config=QUICK, security=Security(USERS, protocol="SASL_PLAINTEXT", acls=True)) as broker:
        yield Secured(broker.http_url, broker.port, None)


@pytest.mark.parametrize("route", SCHEMA_PAGES)
def test_schema_page_needs_its_permission(secured, name, route):
    operation, query, form = SCHEMA_PAGES[route]
    method, path = route.split()
    secured.admin.register(name, '"int"')
    request = (method, f"{path}?id={name}{query}", None if form is None else form.format(name).encode())
    weaker = secured.user(("READ", "other" if form is None else name))

    assert Api(secured.url)(*request).status == 401
    assert weaker(*request).status == 403
    assert secured.user((operation, name))(*request).status == (200 if form is None else 303)


@pytest.mark.parametrize("operation", ["DESCRIBE", "READ"])
def test_restricted_user_gets_only_links_that_open_and_no_broker_traffic(secured, name, operation):
    secured.admin("POST", "/api/v1/topics", {"name": name})
    secured.admin.register(f"{name}-value", '"int"')
    secured.admin("POST", f"/api/v1/topics/{name}/records", {"records": [{"value": {"typed": 1}}]})
    user = secured.user((operation, name))
    paths = ["/"]
    for path in paths:
        reply = user("GET", path)
        assert reply.status == 200, path
        assert not re.search('Throughput|method="post"', reply.text), path
        links = {urljoin(path, html.unescape(each)) for each in re.findall('<a [^>]*href="([^"#]+)"', reply.text)}
        paths.extend(links - set(paths))
    assert {f"/topics/{name}/details", f"/registry/subject?id={name}-value"} <= set(paths)
