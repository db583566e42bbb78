import threading

import msgspec
import pytest

from exactlog.testing.history import NEVER, Recorder, join, load
from exactlog.testing.history_format import (
    OUTCOMES,
    Done,
    End,
    Event,
    Failed,
    Header,
    HistoryError,
    Note,
    PlaceOffset,
    Poll,
    Polled,
    Send,
    Sent,
    Unknown,
    decode_event,
    encode_event,
)
from tests.peers import PROJECT

HEADER = b'{"type":"history","format":1}\n'


@pytest.fixture
def path(tmp_path):
    return tmp_path / "history.jsonl"


def send(op, value="x"):
    return Send(op=op, worker="w", topic="t", partition=0, values=(value,))


def test_history_has_a_header_and_one_line_per_event(path):
    with Recorder(path) as recorder:
        op = recorder.request(send(recorder.next_op()))
        recorder.outcome(Sent(op=op, base_offset=0))
        recorder.note("crash")

    assert path.read_bytes().splitlines() == [
        HEADER.strip(),
        b'{"type":"send","op":1,"worker":"w","topic":"t","partition":0,"values":["x"]}',
        b'{"type":"sent","op":1,"base_offset":0}',
        b'{"type":"note","text":"crash"}',
    ]


def test_load_joins_each_request_with_its_outcome_and_line_numbers(path):
    with Recorder(path) as recorder:
        recorder.request(send(1))
        recorder.request(send(2, "y"))
        recorder.outcome(Sent(op=2, base_offset=7))
        recorder.outcome(Failed(op=1))

    first, second = load(path).operations
    assert (first.began, first.ended, first.has_failed) == (2, 5, True)
    assert (second.began, second.ended, second.has_succeeded) == (3, 4, True)


def test_request_without_an_outcome_is_unknown(path):
    with Recorder(path) as recorder:
        recorder.request(send(1))
        recorder.request(send(2, "y"))
        recorder.outcome(Unknown(op=2))

    assert [(found.is_unknown, found.ended) for found in load(path).operations] == [(True, NEVER)] * 2


def test_events_are_written_before_the_recorder_is_closed(path):
    recorder = Recorder(path)
    recorder.request(send(1))

    assert len(load(path).operations) == 1
    recorder.close()


def test_concurrent_threads_write_whole_lines(path):
    with Recorder(path) as recorder:

        def work():
            for _ in range(50):
                op = recorder.next_op()
                recorder.request(send(op, str(op)))
                recorder.outcome(Sent(op=op))

        threads = [threading.Thread(target=work) for _ in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    assert sum(found.has_succeeded for found in load(path).operations) == 200


def test_truncated_last_line_is_skipped(path):
    path.write_bytes(HEADER + encode_event(send(1)) + encode_event(Sent(op=1))[:-5])

    assert [found.is_unknown for found in load(path).operations] == [True]


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"", "empty"),
        (encode_event(send(1)), "line 1: .*header"),
        (HEADER + HEADER, "line 2: .*header"),
        (b'{"type":"history","format":2}\n', "format 2"),
        (HEADER + b"send\n" + encode_event(send(1)), "line 2"),
        (HEADER + b'{"type":"sending","op":1}\n', "line 2"),
        (HEADER + b'{"type":"sent"}\n', "line 2"),
        (HEADER + encode_event(Sent(op=1)), "line 2: op 1 .*no request"),
        (HEADER + encode_event(send(1)) + encode_event(Done(op=1)), "Send cannot end as Done"),
        (HEADER + encode_event(send(1)) * 2, "line 3: op 1 .* in line 2"),
        (
            HEADER + encode_event(send(1)) + encode_event(Sent(op=1)) + encode_event(Sent(op=1)),
            "line 4: op 1 .* in line 3",
        ),
    ],
)
def test_malformed_history_is_rejected_with_its_line(path, content, message):
    path.write_bytes(content)

    with pytest.raises(HistoryError, match=message):
        load(path)


def test_unknown_fields_are_ignored():
    assert decode_event(b'{"type":"note","text":"a","colour":"red"}', number=1) == Note(text="a")


def test_event_types_have_unique_tags_and_every_request_has_an_outcome_type():
    kinds = [*Event.__args__, Header]

    assert len({kind.__struct_config__.tag for kind in kinds}) == len(kinds)
    assert len(OUTCOMES) == 8


@pytest.mark.parametrize(
    "event",
    [
        Poll(op=1, worker="w", session="s", topic="t", partition=0, is_committed=True),
        Polled(op=1, records=((3, "a"), (4, None)), aborted=((1, 2),)),
        End(op=1, worker="w", transaction="a", is_commit=False),
        Send(
            op=1, worker="w", topic="t", partition=0, values=("a",), transaction="a", sources=(PlaceOffset("s", 1, 2),)
        ),
    ],
)
def test_event_round_trips(event):
    assert decode_event(encode_event(event), number=1) == event


def test_format_page_example_is_a_valid_history():
    page = (PROJECT / "docs" / "formats" / "history_format.md").read_text()
    shown = page.split("```json\n")[1].split("```")[0]
    events = [decode_event(line, number=number) for number, line in enumerate(shown.encode().splitlines(), start=1)]

    assert isinstance(events[0], Header)
    assert join(enumerate(events[1:], start=2)).operations


def test_format_page_documents_every_field():
    page = (PROJECT / "docs" / "formats" / "history_format.md").read_text()
    named = [
        (kind.__struct_config__.tag, field.encode_name)
        for kind in (*Event.__args__, Header)
        for field in msgspec.structs.fields(kind)
    ]

    assert [(tag, field) for tag, field in named if f"`{tag}`" not in page or f"`{field}`" not in page] == []
