"""The signatures that spell out an export's arguments agree with `ExportArguments`."""

import inspect

import pytest

from exactlog.pipeline import export_delta, export_parquet
from exactlog.pipeline.export.options import TableArguments
from exactlog.pipeline.export.run.arguments import ExportArguments, export_settings


@pytest.mark.parametrize(("export", "kind"), [(export_delta, "delta"), (export_parquet, "parquet")])
def test_public_signature_has_the_shared_types_and_defaults(export, kind, monkeypatch):
    monkeypatch.setattr(inspect.getmodule(export), "run_export", lambda _spark, _target, settings, **_: settings)
    own = {name.replace("per_batch", "per_commit"): hint for name, hint in export.__annotations__.items()}
    shared = ExportArguments.__optional_keys__ - TableArguments.__optional_keys__

    assert {name: own[name] for name in shared} == {name: ExportArguments.__annotations__[name] for name in shared}
    assert export(None, target="lake", path="data") == export_settings(kind=kind, path="data")
    with pytest.raises(TypeError):
        export(None, target="lake", path="data", folow=True)
