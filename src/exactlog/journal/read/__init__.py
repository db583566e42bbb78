"""Reads an entity by merging the store with the unreplicated tail of the log.

Facts from different times may be combined only for a reason (see ARCHITECTURE.md). These are the reasons in the event
journal, with paths relative to `journal/`:

- A view and the store (`read/reading.py`). The pointer has reached the view's `end`, which can be past the read's
  barrier.
- A pointer and a head row (`read/view.py`). The row is read second, and has its own offset.
- A cached pointer and a head row (`stores/lost_writes.py`). The store still has every pointer that it has returned.
- A pointer and a missing row (`read/view.py`). The pointer moves before each purge, and is read again.
- A view and a gap in its rows (`read/progress.py`). A later view has the same incarnation and no such delete. The
  newest event is never a gap.
- A view and cached events (`read/recent_journals.py`). They have the same incarnation. If the journal has changed
  since, the last cached event is read again and compared.
- An old head row and a barrier (`read/view.py`). The head cache covers every offset between them.
- A pointer and a log start (`log/trim_retry.py`). A loss is reported only if a pointer that was read later is still
  behind.
- A stored offset and its leader epoch (`log/topic_guard.py`). The leader is confirmed after the offset was read, and
  its epoch is stored first.
- A setting and its next value (`log/store_positions.py`). The write takes effect only if the setting still has the
  value that was read.
- A write and the index of keys (`append/appender.py`). The index advances only to the state at the write's own offset.
- A transaction's load and its append (`commit/pending_appends.py`). The commit compares every load with the journal's
  state before the appends.
- A state and its snapshot (`journal.py`). The views that fold it and save it have the same incarnation.
"""
