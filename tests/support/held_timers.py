"""Keeps a broker's timed work from running until a patch is undone.

Do not patch a delay to an hour instead. A patch reaches every broker in the process, including the one that the tests
share. If that broker sets its timer during the test, the timer outlives the patch, and a later test or the broker's
stop waits for it.
"""

import asyncio

from exactlog.broker.shares.maintenance import ShareMaintenance
from exactlog.storage.group_commit.publisher import Publisher
from exactlog.storage.group_commit.scheduler import CommitScheduler

_POLL_S = 0.05


def hold_publications(monkeypatch):
    """Leave committed records without a version. A clean stop waits for the versions, so kill the broker."""
    _hold(monkeypatch, Publisher, "_publish")


def hold_deferred_writes(monkeypatch):
    """Make deferred writes wait for a group commit that something else starts."""
    _hold(monkeypatch, CommitScheduler, "_on_deferred_timer")


def hold_share_checks(monkeypatch):
    """Suspend the periodic check of share groups."""
    _hold(monkeypatch, ShareMaintenance, "_check")


def _hold(monkeypatch, owner, name):
    def postpone(instance):
        # The method is looked up again each time, so the real one runs once the patch is undone.
        asyncio.get_running_loop().call_later(_POLL_S, getattr(instance, name))

    monkeypatch.setattr(owner, name, postpone)
