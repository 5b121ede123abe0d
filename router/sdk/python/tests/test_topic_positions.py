"""The position at which the stream of a topic resumes."""

from caucus._request import Request
from caucus.topics import _MessageSource


def test_a_recreated_topic_resets_the_position() -> None:
    source = _MessageSource(Request("GET", "/", {"from": 5}))
    source.decode({"event": "gone", "from": 5, "first": 0, "generation": 9, "recreated": True})
    assert (source.last_id, source.request.query, source.request.headers) == (None, {"from": 0}, {"Caucus-Generation": "9"})
    event = {"event": "message", "value": 1, "content_type": "application/json", "time_ms": 0, "generation": 9}
    messages = [source.decode(event | {"offset": offset})[0] for offset in range(2)]
    assert [(message.recreated, message.skipped) for message in messages] == [(True, 0), (False, 0)]
