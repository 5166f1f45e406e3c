"""Log streams, and the lines in them, as the agents have them."""

import hashlib
import re
from collections.abc import Mapping
from contextlib import aclosing
from dataclasses import replace
from typing import Any, NamedTuple

from agent.client.logs import LogsAway
from agent.client.merge import Stream, merged
from agent.logs.lines import BYTES_MAX, LINES_MAX, Line, Wanted
from agent.logs.pushed import FIELD_MAX, PLACE_DIGITS
from cluster.query.automaton import WORK_MAX, Budget
from cluster.query.log_patterns import json_passes
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid, server
from synod.api.aws.parameters import acts_on
from synod.api.core.calls import Call
from synod.api.logs.contents import Contents
from synod.api.logs.groups import PAGE_MAX, name_of, need_on, not_found, reader_of, require
from synod.api.logs.patterns import matcher
from synod.api.logs.streams import LogStream

SEARCHED_BYTES_MAX = 8 << 20
"""Of one page of FilterLogEvents, each line counted with ``LINE_COST_BYTES`` more."""
LINE_COST_BYTES = 200
SEARCHED_STEPS_MAX = WORK_MAX // 4
"""Of regular expressions, after which a page ends. The rest of the budget is for its last line."""
FIRST_LINES_MIN = 8
"""The first read of each stream is about its share of a page; each further one is twice as long."""
LATE_MS = 1000
"""How long after its task's end a line may be stamped."""

_UNMASK = {"unmask": "nothing is masked"}
_LATEST = 10**18
_TASK_PLACE_MAX = 10**19 - 1
_TOKEN = re.compile(rf"([fb])/([0-9]{{1,{PLACE_DIGITS}}})")
_POSITION = re.compile(rf"(b?)([0-9]{{1,18}})/([0-9]{{1,{PLACE_DIGITS}}})/(.*)", re.DOTALL)


@acts_on("logGroupName logGroupIdentifier logStreamNamePrefix orderBy descending limit nextToken")
async def describe_log_streams(call: Call[Arns]) -> Mapping[str, Any]:
    """List a group's streams by name, or by when they were last written to: at the task's end, or by now."""
    group = name_of(call)
    by_time, prefix = call.get("orderBy") == "LastEventTime", call.get("logStreamNamePrefix", "")
    if by_time and prefix:
        raise invalid("Cannot order by LastEventTime with a logStreamNamePrefix.")
    async with reader_of(call) as reader:
        await require(call, group, reader)
        streams = await (await Contents.of(call, group)).streams(reader, prefix)

    def key(stream: LogStream) -> str:
        # A running task counts as the latest: its last line would move it between one page and the next.
        last_ms = _last_ms(call, stream) if stream.ended_at or stream.is_pushed else _LATEST
        return (
            f"{last_ms:019d}{round(stream.created_at * 1000):019d}{stream.name}" if by_time else stream.name
        )

    shown, more = call.paginate(streams, key, descending=call.get("descending", False), most=PAGE_MAX)
    return {"logStreams": [_stream(call, stream) for stream in shown], **more}


def _last_ms(call: Call[Arns], stream: LogStream) -> int:
    if stream.is_pushed:
        return stream.last_ms
    return stream.last_ms or round((stream.ended_at or call.now()) * 1000)


def _stream(call: Call[Arns], stream: LogStream) -> dict[str, Any]:
    times = {
        "firstEventTimestamp": stream.first_ms or round(stream.created_at * 1000),
        "lastEventTimestamp": _last_ms(call, stream),
        "lastIngestionTime": _last_ms(call, stream),
    }
    return {
        "logStreamName": stream.name,
        "creationTime": round(stream.created_at * 1000),
        **(times if _last_ms(call, stream) else {}),
        "arn": call.arns.arn("logs", f"log-group:{stream.group}:log-stream:{stream.name}"),
        "storedBytes": stream.size,
    }


@acts_on(
    "logGroupName logGroupIdentifier logStreamName startTime endTime startFromHead limit nextToken",
    ignored=_UNMASK,
)
async def get_log_events(call: Call[Arns]) -> Mapping[str, Any]:
    """Return lines of one stream. At its end the same token comes back, and is good for what follows."""
    group, name = name_of(call), call.get("logStreamName", "")
    token = call.get("nextToken")
    found = _TOKEN.fullmatch(token) if token is not None else None
    if token is not None and found is None:
        raise invalid("The specified nextToken is invalid.")
    forward, place = (found[1] == "f", int(found[2])) if found else (call.get("startFromHead", False), None)
    limit, contents = call.get("limit", LINES_MAX), await Contents.of(call, group)
    if not 1 <= limit <= LINES_MAX:
        raise invalid(f"limit must be between 1 and {LINES_MAX}.")
    wanted = Wanted(
        after=place if forward and place is not None else 0,
        before=None if forward else place,
        since_ms=call.get("startTime", 0),
        until_ms=call.get("endTime"),
        limit=limit,
        newest=not forward,
    )
    async with reader_of(call) as reader:
        stream = await contents.stream(reader, name)
        if stream is None:
            await require(call, group, reader)
            raise not_found("stream")
        if not stream.is_pushed and (place or 0) > _TASK_PLACE_MAX:
            raise invalid("The specified nextToken is invalid.")
        wanted = contents.unexpired(stream, wanted)
        try:
            answer = await reader.page(call.state, stream.sources, wanted)
            # The same token again would say that this is the end.
            while forward and answer.more and not answer.lines:
                wanted = replace(wanted, after=max(wanted.after, answer.next))
                answer = await reader.page(call.state, stream.sources, wanted)
        except LogsAway as away:
            raise _away(away) from None
    first = answer.lines[0].place if answer.lines else place if place is not None else answer.next
    return {
        "events": [_event(stream, line) for line in answer.lines],
        "nextForwardToken": f"f/{answer.next}",
        "nextBackwardToken": f"b/{first}",
    }


def _away(away: LogsAway) -> ApiError:
    return not_found("stream") if away.is_gone else server(f"{str(away)[0].upper()}{str(away)[1:]}.")


def _event(stream: LogStream, line: Line) -> dict[str, Any]:
    text = line.data.decode("utf-8", "replace")
    ingested_ms = line.place % FIELD_MAX if stream.is_pushed else line.at_ms
    return {"timestamp": line.at_ms, "message": text, "ingestionTime": ingested_ms}


class _Position(NamedTuple):
    """The last line that a page has looked at. Lines are in the order of (time, stream, place)."""

    at_ms: int
    stream: str
    place: int
    """Forward: the last place of that line. Backward: its first."""
    is_backward: bool

    def __str__(self) -> str:
        return f"{'b' if self.is_backward else ''}{self.at_ms}/{self.place}/{self.stream}"

    @classmethod
    def parse(cls, text: str) -> _Position:
        found = _POSITION.fullmatch(text)
        if found is None:
            raise invalid("The specified nextToken is invalid.")
        return cls(int(found[2]), found[4], int(found[3]), bool(found[1]))

    def rest_of(self, stream: str, wanted: Wanted) -> Wanted:
        """Return what is left to read of a stream."""
        if self.is_backward:
            until_ms = self.at_ms + (stream <= self.stream)
            before = self.place if stream == self.stream else None
            return replace(wanted, until_ms=min(until_ms, wanted.until_ms or until_ms), before=before)
        since_ms = max(wanted.since_ms, self.at_ms + (stream < self.stream))
        return replace(wanted, since_ms=since_ms, after=self.place + 1 if stream == self.stream else 0)


@acts_on(
    "logGroupName logGroupIdentifier logStreamNames logStreamNamePrefix filterPattern"
    " startTime endTime startFromHead limit nextToken",
    ignored={**_UNMASK, "interleaved": "AWS ignores it too"},
)
async def filter_log_events(call: Call[Arns]) -> Mapping[str, Any]:
    """Return the lines of many streams that fit, in the order of time.

    A page searches a bounded number of lines, so it may be empty and still have a token, as in AWS. A stream
    whose agent is away is reported as not searched completely.
    """
    group = name_of(call)
    budget = Budget()
    fits = matcher(call.get("filterPattern", ""), budget)
    passes = json_passes(call.get("filterPattern", "")) or 1
    names, prefix = call.get("logStreamNames"), call.get("logStreamNamePrefix", "")
    if names is not None and prefix:
        raise invalid("logStreamNames and logStreamNamePrefix are mutually exclusive parameters.")
    # The direction is in the token, so only the first request needs startFromHead.
    wanted = replace(call, params={**call.params, "startFromHead": None}).page(most=LINES_MAX)
    position = _Position.parse(wanted.after) if wanted.after else None
    is_backward = position.is_backward if position else not call.get("startFromHead", True)
    contents = await Contents.of(call, group)
    events: list[dict[str, Any]] = []
    size = searched = 0
    token = None
    async with reader_of(call) as reader:
        await require(call, group, reader)
        chosen = [
            each
            for each in await contents.streams(reader, prefix)
            if (names is None or each.name in names) and not call.who.is_denied(need_on(call, each.name))
        ]
        within = Wanted(
            since_ms=call.get("startTime", 0),
            until_ms=None if call.get("endTime") is None else min(call.get("endTime") + 1, _LATEST),
            limit=min(LINES_MAX, max(FIRST_LINES_MIN, 2 * wanted.size // max(len(chosen), 1))),
            newest=is_backward,
        )
        sources = [
            (each, Stream(*source, rest, is_backward, _begins_ms(each, is_backward)))
            for each in chosen
            for rest in [
                contents.unexpired(each, position.rest_of(each.name, within) if position else within)
            ]
            if _may_have(each, rest)
            for source in each.sources
        ]
        async with aclosing(merged([source for _, source in sources], reader, lambda: call.state)) as lines:
            async for number, line in lines:
                stream, source = sources[number]
                event = _event(stream, line)
                is_spent = searched >= SEARCHED_BYTES_MAX or (searched and budget.spent >= SEARCHED_STEPS_MAX)
                is_hit = not is_spent and fits(event["message"])
                is_full = len(events) == wanted.size or (events and size + len(line.data) > BYTES_MAX)
                if (is_hit and is_full) or is_spent:
                    token = wanted.next(True, str(position))
                    break
                searched += (len(line.data) + LINE_COST_BYTES) * passes
                position = _Position(
                    line.at_ms, stream.name, line.place if is_backward else line.end - 1, is_backward
                )
                if is_hit:
                    size += len(line.data)
                    events.append({**event, "logStreamName": stream.name, "eventId": _event_id(source, line)})
    partly = {stream.name for stream, source in sources if source.trouble}
    streams = [
        {"logStreamName": name, "searchedCompletely": name not in partly}
        for name in dict.fromkeys(stream.name for stream, _ in sources)
    ]
    return {"events": events, "searchedLogStreams": streams, "nextToken": token}


def _begins_ms(stream: LogStream, is_backward: bool) -> int | None:
    """Return a bound on the time of a stream's first line in a direction; None if there is none."""
    if stream.is_pushed and stream.ended_at is None:  # a part was not listed, and may have any time
        return None
    if not is_backward:
        return stream.first_ms or None
    if stream.ended_at is None:
        return None
    return max(stream.last_ms, round(stream.ended_at * 1000)) + LATE_MS


def _may_have(stream: LogStream, wanted: Wanted) -> bool:
    """Say whether a stream may have lines within the times that are wanted."""
    first_ms, last_ms = _begins_ms(stream, is_backward=False), _begins_ms(stream, is_backward=True)
    return not wanted.is_past(-1, first_ms or 0) and (last_ms is None or last_ms >= wanted.since_ms)


def _event_id(stream: Stream, line: Line) -> str:
    """Return an id that no other line has, and that this one always has."""
    digest = hashlib.sha256(f"{stream.view.id}/{stream.container}".encode()).digest()
    return f"{line.at_ms:016d}{int.from_bytes(digest[:8], 'big'):020d}{line.place:020d}"
