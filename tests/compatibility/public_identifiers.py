"""Lists the public names that are text to a program: error codes, HTTP routes and fields, metrics and Spark options."""

import json
import re
from functools import cache
from pathlib import Path

import exactlog
from exactlog import errors
from exactlog.core.schemas.rejections import Code
from exactlog.http import application, openapi
from exactlog.http.registry import routes as registry
from exactlog.pipeline.read.kafka_options import READ_TUNING, WRITE_TUNING
from exactlog.pipeline.read.read_options import READ_OPTION_NAMES
from exactlog.pipeline.write.write_options import WRITE_OPTION_NAMES

_CODE = re.compile(r'(?:    code = |ProblemError\(\s*[\w.()]+,\s*)"([a-z-]+)"')
_DECLARES_METRICS = re.compile(r'counter\(|gauge\(|histogram\(|MetricFamily\(|"gauge"')
_METRIC = re.compile(r'"((?:exactlog|kafka)_[a-z0-9_]+)"')


@cache
def sources():
    return [path.read_text(encoding="utf-8") for path in Path(exactlog.__file__).parent.rglob("*.py")]


def metric_sources():
    return [text for text in sources() if _DECLARES_METRICS.search(text)]


def code_entries():
    for name in errors.__all__:
        if code := getattr(getattr(errors, name), "code", None):
            yield f"code {code} of {name}"
    # Commands and HTTP responses also show the codes of errors that have no public class.
    yield from (f"code {code}" for text in sources() for code in _CODE.findall(text))
    yield from (f"code {code.value} of the registry" for code in Code)


def http_entries():
    yield from (f"route {method} {path}" for method, path, _ in application.ROUTES)
    yield from (f"route {method} {path} of the registry" for method, path, _ in registry.ROUTES)
    document = json.loads(openapi.document())
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            yield from (f"route {method.upper()} {path} {each['name']}" for each in operation.get("parameters", ()))
    for name, schema in document["components"]["schemas"].items():
        yield from (f"field {name}.{field}" for field in schema.get("properties", ()))


def metric_entries():
    """Read the source, because many metrics appear only in a cluster, in a job or after a failure."""
    return (f"metric {name}" for text in metric_sources() for name in _METRIC.findall(text))


def spark_entries():
    yield from (f"spark read {name}" for name in (*READ_OPTION_NAMES, *READ_TUNING))
    yield from (f"spark write {name}" for name in (*WRITE_OPTION_NAMES, *WRITE_TUNING))


def identifier_entries():
    return {*code_entries(), *http_entries(), *metric_entries(), *spark_entries()}
