"""The file that names the target in a copy's checkpoint keeps its meaning."""

from pathlib import Path

import pytest

from exactlog.errors import DamageError
from exactlog.pipeline import InvalidOptionError
from exactlog.pipeline.jobs.copy_target import check_target
from exactlog.pipeline.write.checkpoint_files import local_checkpoint


def test_stored_target_rejects_another_target_and_an_unknown_format(tmp_path):
    files = local_checkpoint(str(tmp_path))
    check_target(files, "other")  # The checkpoints of earlier releases have no such file.
    files.write("exactlog-copy.json", Path(__file__).with_name("copy_target_1.json").read_bytes())

    check_target(files, "copied")
    with pytest.raises(InvalidOptionError):
        check_target(files, "other")

    files.write("exactlog-copy.json", b'{"v": 2, "target_topic": "copied"}')
    with pytest.raises(DamageError):
        check_target(files, "copied")
