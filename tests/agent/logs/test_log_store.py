"""The store of log streams: pages, crashes, limits."""

import random
from collections.abc import Callable
from pathlib import Path

import pytest

from agent.logs.eviction import Holding, to_drop
from agent.logs.lines import BYTES_MAX, DAMAGED, Line, Lines, Wanted
from agent.logs.retention import Limits, Retention
from agent.logs.store import BLOCK_BYTES, DROPPED, About, Key, Store, Stream
from cluster.records.logs import DAY_MS, GroupRules

KEY = ("t", "main")


def write(store: Store, texts: list[bytes], at_ms: int = 1, key: Key = KEY, group: str = "g") -> list[Line]:
    place = store.create(About(group=group, name=key[0], task=key[0], container=key[1], created_ms=0)).end
    lines = []
    for text in texts:
        lines.append(Line(place, place + len(text) + 1, at_ms, text))
        place = lines[-1].end
    store.append(key, lines, place)
    return lines


def paged(read: Callable[[Wanted], Lines], limit: int = 1000, *, backward: bool = False) -> list[Line]:
    found: list[Line] = []
    wanted = Wanted(limit=limit, newest=backward)
    while (page := read(wanted)).lines:
        assert not found or page.lines[0] != found[0 if backward else -1], "paging repeats a line"
        if backward:
            found[:0], wanted = page.lines, Wanted(limit=limit, newest=True, before=page.lines[0].place)
        else:
            found[len(found) :], wanted = page.lines, Wanted(limit=limit, after=page.next)
    return found


def held(store: Store, key: Key = KEY) -> list[bytes]:
    forward = paged(lambda wanted: store.read(key, wanted), 7)
    assert paged(lambda wanted: store.read(key, wanted), 7, backward=True) == forward
    return [line.data for line in forward]


def on_disk(folder: Path) -> int:
    return sum(path.stat().st_size for path in folder.glob("*/*.log"))


def test_a_page_is_what_a_search_of_all_lines_finds(tmp_path: Path) -> None:
    rng, store, lines = random.Random(3), Store(tmp_path, 300), list[Line]()
    for number in range(60):
        lines += write(store, [rng.randbytes(9) for _ in range(rng.randrange(4))], at_ms=1 + number // 3)
    store = Store(tmp_path, 300)
    places = [0, *(line.end for line in lines)]
    for _ in range(1000):
        wanted = Wanted(
            after=rng.choice([0, rng.choice(places)]),
            before=rng.choice([None, rng.choice(places)]),
            since_ms=rng.choice([0, rng.randrange(22)]),
            until_ms=rng.choice([None, rng.randrange(22)]),
            limit=rng.randrange(1, 40),
            newest=rng.random() < 0.5,
        )
        fitting = list(filter(wanted.fits, lines))
        page = store.read(KEY, wanted)
        assert list(page.lines) == (fitting[-wanted.limit :] if wanted.newest else fitting[: wanted.limit])
        assert page.more == (not wanted.newest and len(fitting) > wanted.limit)


def test_a_page_reads_no_more_than_its_own_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = Store(tmp_path, 1)
    lines = [write(store, [b"a", b"b"], at_ms=number)[0] for number in range(1, 60)]
    opened, read = list[Path](), Path.read_bytes

    def counted(path: Path) -> bytes:
        opened.append(path)
        return read(path)

    monkeypatch.setattr(Path, "read_bytes", counted)
    for wanted in (
        Wanted(after=lines[30].place, limit=1),
        Wanted(since_ms=30, limit=1),
        Wanted(newest=True, before=lines[30].place, limit=1),
        Wanted(newest=True, until_ms=30, limit=1),
    ):
        opened.clear()
        assert len(store.read(KEY, wanted).lines) == 1 and len(opened) <= 2


def test_times_never_decrease(tmp_path: Path) -> None:
    store = Store(tmp_path)
    for at_ms in (5, 3, 7):
        write(store, [b"x"], at_ms)
    assert [line.at_ms for line in store.read(KEY, Wanted()).lines] == [5, 5, 7]


def test_a_write_that_is_cut_anywhere_keeps_lines_and_cursor_together(tmp_path: Path) -> None:
    store = Store(tmp_path)
    write(store, [b"one"])
    [path] = tmp_path.glob("*/*.log")
    first = path.stat().st_size
    write(store, [b"two", b"three"])
    whole = path.read_bytes()
    for cut in range(first, len(whole)):
        for rest in (b"", bytes(len(whole) - cut)):  # a loss of power may leave zeros
            path.write_bytes(whole[:cut] + rest)
            store = Store(tmp_path)
            stream = store.get(KEY)
            assert stream is not None and stream.state == 4
            write(store, [b"again"])
            assert held(Store(tmp_path)) == [b"one", b"again"]


def test_damage_is_marked_and_costs_one_frame(tmp_path: Path) -> None:
    store = Store(tmp_path)
    write(store, [b"one"])
    write(store, [b"two"])
    [path] = tmp_path.glob("*/*.log")
    data = bytearray(path.read_bytes())
    data[45] ^= 1
    path.write_bytes(data)
    assert held(Store(tmp_path)) == [f"[synod] {DAMAGED}".encode(), b"two"]


def test_a_chatty_task_loses_its_own_lines_and_is_told(tmp_path: Path) -> None:
    rng, store, limit = random.Random(1), Store(tmp_path, 16_000), 120_000
    retention = Retention(store, Limits(days=30, bytes_max=limit, plain_bytes_max=1))
    quiet = {("same", "main"): "g", ("other", "main"): "h"}
    for key, group in quiet.items():
        write(store, [b"old and precious"], key=key, group=group)
    sent = []
    for number in range(100):
        sent += write(store, [rng.randbytes(1000) for _ in range(4)], at_ms=2 + number)
        retention.make_room(KEY)
        assert on_disk(tmp_path) <= limit
    store = Store(tmp_path)
    assert all(held(store, key) == [b"old and precious"] for key in quiet)
    marker, *kept = held(store)
    assert marker == f"[synod] {DROPPED}".encode()
    assert len(kept) > 60 and kept == [line.data for line in sent[-len(kept) :]]
    for overtaken in (Wanted(after=sent[5].end, limit=1), Wanted(newest=True, before=sent[5].place)):
        assert [line.data for line in store.read(KEY, overtaken).lines] == [marker]
    in_time = store.read(KEY, Wanted(after=sent[-len(kept)].place, limit=1))
    assert in_time.lines[0].data == kept[0], "who has missed nothing is not told so"


def test_among_equals_the_oldest_lines_go() -> None:
    runs = [Holding(f"run{number}", "cron", [(number, 10)]) for number in range(20)]
    small = Holding("web", "web", [(-5, 10), (-4, 10)])
    assert to_drop([small, *runs], 25) == {"run0": 1, "run1": 1, "run2": 1}
    assert sum(to_drop([small, *runs], 10**6).values()) == 22


def test_lines_expire_while_their_task_runs(tmp_path: Path) -> None:
    store = Store(tmp_path)
    retention = Retention(store, Limits(days=5, bytes_max=1 << 20, plain_bytes_max=1))
    keys = {group: (group, "main") for group in ("short", "long", "usual", "unknown", "ended", "deleted")}
    for group, key in keys.items():
        for day in (1, 3):
            write(store, [b"day %d" % day], day * DAY_MS, key, group)
    store.close(keys["ended"])
    retention.rules = {
        "short": GroupRules(1),
        "long": GroupRules(365),
        "usual": GroupRules(),
        "ended": GroupRules(),
        "deleted": GroupRules(deleted_ms=DAY_MS + 1),
    }

    def left(day: float) -> dict[str, int]:
        retention.expire(round(day * DAY_MS))
        reopened = Store(tmp_path)
        return {group: len(held(reopened, key)) for group, key in keys.items() if reopened.get(key)}

    assert left(1.5) == {"short": 2, "long": 2, "usual": 2, "unknown": 2, "ended": 2, "deleted": 1}
    assert left(3) == {"short": 1, "long": 2, "usual": 2, "unknown": 2, "ended": 2, "deleted": 1}
    assert left(9) == {"short": 0, "long": 2, "usual": 0, "unknown": 2, "deleted": 0}
    emptied = Store(tmp_path).get(keys["short"])
    assert emptied is not None and emptied.state == 12, "or the collector would begin again"
    write(store, [b"day 9"], 9 * DAY_MS, keys["short"], "short")
    assert held(store, keys["short"]) == [b"day 9"]


def test_a_page_is_bounded_in_bytes_and_has_at_least_one_line(tmp_path: Path) -> None:
    store = Store(tmp_path)
    write(store, [b"x" * (BYTES_MAX + 1), b"next"])
    page = store.read(KEY, Wanted())
    assert len(page.lines) == 1 and page.more


def test_dropped_lines_are_marked_only_where_they_would_be_shown(tmp_path: Path) -> None:
    store = Store(tmp_path, 1)
    for at_ms in (1, 2, 3, 4):
        write(store, [b"%d" % at_ms], at_ms)
    store.drop(KEY, 1)
    assert held(store) == [f"[synod] {DROPPED}".encode(), b"2", b"3", b"4"]
    assert [line.data for line in store.read(KEY, Wanted(since_ms=3)).lines] == [b"3", b"4"]
    store.expire(KEY, 3)
    assert held(store) == [b"3", b"4"]


def test_lines_that_are_dropped_during_a_read_are_marked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = Store(tmp_path)
    write(store, [b"one"])

    def drops_first(stream: Stream, wanted: Wanted) -> Lines:
        monkeypatch.undo()
        store.drop(KEY, 1)
        return stream.read(wanted)

    monkeypatch.setattr(Stream, "read", drops_first)
    assert [line.data for line in store.read(KEY, Wanted()).lines] == [f"[synod] {DROPPED}".encode()]


def test_a_removed_tasks_stream_keeps_every_line_that_has_not_expired(tmp_path: Path) -> None:
    store = Store(tmp_path)
    retention = Retention(store, Limits(days=0, bytes_max=1 << 20, plain_bytes_max=1))
    for day in (1, 2):
        write(store, [b"day %d" % day], day * DAY_MS)
    store.close(KEY)
    retention.expire(3 * DAY_MS)
    assert len(held(store)) == 2, "the group's rules are not known yet"
    retention.rules = {"g": GroupRules(1)}
    retention.expire(3 * DAY_MS)
    assert held(store) == [b"day 2"]


def test_only_the_newest_streams_without_lines_are_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("agent.logs.retention.EMPTIED_MAX", 1)
    store = Store(tmp_path)
    for at_ms, key in enumerate([("older", "main"), KEY], 1):
        write(store, [b"x"], at_ms, key)
        store.drop(key, 1)
        store.close(key)
    Retention(store, Limits(days=1, bytes_max=1 << 20, plain_bytes_max=1)).expire(3)
    assert [stream.key for stream in store.streams()] == [KEY]


def test_a_small_limit_keeps_fewer_streams_without_lines(tmp_path: Path) -> None:
    store = Store(tmp_path)
    for number in range(40):
        key = (f"task-{number}", "main")
        write(store, [b"x"], number + 1, key)
        store.drop(key, 1)
        store.close(key)
    for bytes_max, kept in ((1 << 30, 40), (2 << 20, 32), (1, 16)):
        Retention(store, Limits(days=1, bytes_max=bytes_max, plain_bytes_max=1)).expire(50)
        assert len(store.streams()) == kept


def test_a_stream_in_no_group_has_a_limit_of_its_own(tmp_path: Path) -> None:
    store = Store(tmp_path, 1)
    retention = Retention(store, Limits(days=1, bytes_max=1 << 20, plain_bytes_max=BLOCK_BYTES))
    for text in (b"one", b"two"):
        write(store, [text], group="")
        retention.make_room(KEY)
    assert held(store) == [f"[synod] {DROPPED}".encode(), b"two"]
