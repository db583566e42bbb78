"""The build hook that adds the compiled modules to a wheel. Without them, the wheel is pure Python."""

import runpy
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class CompileHook(BuildHookInterface[Any]):
    """Runs `tools/compile.py`. An editable install uses the extensions where that script leaves them."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        root = Path(self.root).resolve()
        tool = runpy.run_path(str(root / "tools" / "compile.py"))
        compiled = tool["compiled"]
        is_required = compiled.is_set(compiled.COMPILE_BROKER)
        tool["compile_in_place"](compiled.SCANNERS, is_required=is_required)
        if is_required:  # it takes too long for every installation
            tool["compile_in_place"](compiled.BROKER, is_required=True)
        files = tool["built_files"](compiled.SCANNERS) + tool["built_files"](compiled.BROKER)
        if files and version != "editable":
            build_data["force_include"] |= {str(file): str(file.relative_to(root / "src")) for file in files}
            build_data["pure_python"] = False
            build_data["infer_tag"] = True
