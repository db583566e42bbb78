"""The truth of an append's outcomes, and a writer that has the node's id."""

from exactlog.log import Committed, Conflicted, PayloadDiffers, Superseded, open_partition


def test_only_committed_is_true():
    assert Committed(0, 0, 0)
    assert not any([Conflicted(1, 2), PayloadDiffers("key", 1), Superseded(1, 1, 2)])


def test_writer_with_the_id_of_the_node_has_its_own_sequences(tmp_path):
    path = tmp_path / "topic=ledger-part=0"
    with open_partition(path) as table:
        table.append(["a"])
        first = table.append(["b"], origin_id=1, origin_seq=1, expected_origin_seq=0)
        table.append(["c"])
        table.append(["d"])
    with open_partition(path) as table:
        assert table.append(["b"], origin_id=1, origin_seq=1) == first == Committed(2, 1, 1)
        assert "origin 1 " in table.append(["x"], origin_id=1, origin_seq=1).message
        assert table.append(["e"], origin_id=1)
        assert table.append(["b"], origin_id=1, origin_seq=1) == Superseded(1, 1, 2)
        assert [(each.origin_id, each.last_seq) for each in table.load_state().origins] == [(1, 2)]
        assert b"".join(record.value for record in table.read()) == b"abcde"
