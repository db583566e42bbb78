"""Distributes tests to pytest-xdist workers, so that an expensive fixture is started once.

Tests with the same `xdist_group` marker run in one worker, and so do the other tests of one file. xdist's own
`--dist=loadgroup` passes the group to the controller by rewriting node ids, which has no effect with pytest 9.2. Here
the first worker passes the groups in a file instead.
"""

import json
from functools import cached_property
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from xdist.scheduler import LoadFileScheduling

GROUPS_FILE = pytest.StashKey[Path]()


class GroupScheduling(LoadFileScheduling):
    @cached_property
    def group_of_test(self):
        return json.loads(self.config.stash[GROUPS_FILE].read_text())

    def _split_scope(self, nodeid):
        return self.group_of_test.get(nodeid) or super()._split_scope(nodeid)

    def _assign_work_unit(self, node):
        # The groups take longest, so they start first.
        for group in sorted(self.workqueue.keys() & self.group_of_test.values()):
            self.workqueue.move_to_end(group, last=False)
        super()._assign_work_unit(node)


def offer_groups_file(node):
    """In the controller, tell a new worker where the groups are written."""
    if GROUPS_FILE not in node.config.stash:
        folder = TemporaryDirectory()
        node.config.add_cleanup(folder.cleanup)
        node.config.stash[GROUPS_FILE] = Path(folder.name, "groups.json")
        node.workerinput["groups_file"] = str(node.config.stash[GROUPS_FILE])


def write_groups(config, items):
    """In the first worker, write the group of each collected test."""
    if path := getattr(config, "workerinput", {}).get("groups_file"):
        markers = {item.nodeid: item.get_closest_marker("xdist_group") for item in items}
        Path(path).write_text(json.dumps({nodeid: marker.args[0] for nodeid, marker in markers.items() if marker}))
