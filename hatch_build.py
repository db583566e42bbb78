"""The build hooks, which write the package's description and add the compiled modules to a wheel."""

import re
import runpy
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

_RELATIVE_LINK = r"\[([^]]*)\]\((?!https?://)[^)]*\)"


class DescriptionHook(MetadataHookInterface):
    """Uses the README without its relative links and images, because a package index cannot resolve them."""

    def update(self, metadata: dict[str, Any]) -> None:
        text = Path(self.root, "README.md").read_text(encoding="utf-8")
        text = re.sub(f"!?{_RELATIVE_LINK}", r"\1", text)  # a link leaves its text, and an image its description
        metadata["readme"] = {"content-type": "text/markdown", "text": text}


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
