"""Ranges on a key space, without a node: their responses against a plain model, and the work of a list."""

from random import Random

import pytest

from journal.entries import pack_compaction
from journal.offers import Delete, DeleteRange, Offer, Put
from journal.rpc.call import CallFailed
from journal.rpc.etcd import counts, keys, ranges, view
from journal.rpc.etcd.counts import Counts
from journal.rpc.etcd.plan import Branch, Write
from journal.rpc.etcd.ranges import Budget
from journal.rpc.etcd.results import Results
from journal.rpc.etcd.view import KEY_VALUE_BYTES, STEP_KEYS, View
from journal.rpc.pb import etcd_pb2 as pb
from journal.space import Space
from journal.space.work import run_to_completion
from tests.journal.space.world import World

KEYS = 4_000
SORT_FIELDS = ("key", "version", "create_revision", "mod_revision", "value")


class Store:
    """A key space with one node's counts. ``work`` is the number of keys that have been read."""

    is_txn = False

    def __init__(self, monkeypatch, keys_count=0):
        self.world, self.counts, self.work = World(), Counts(), 0
        self.space = self.world.space
        page, exists = Space.page, Space.exists

        def counted_page(*arguments, **options):
            rows, following = page(*arguments, **options)
            self.work += len(rows)
            return rows, following

        def counted_exists(*arguments):
            self.work += 1
            return exists(*arguments)

        monkeypatch.setattr(Space, "page", counted_page)
        monkeypatch.setattr(Space, "exists", counted_exists)
        for first in range(0, keys_count, 500):
            self.write(*(Put(b"etcd/%04d" % number, b"v") for number in range(first, first + 500)))
        self.world.flush()

    def write(self, *mutations):
        self.world.offer(Offer(mutations))

    def steps(self, request, response, *before, bytes_max=2**26):
        results = Results(
            View(self.space, self.space.revision), self.counts, Budget(bytes_max, is_shared=self.is_txn)
        )
        yield from results.write(Branch(True, list(before)), pb.TxnResponse())
        yield from results.write(request, response)

    def range(self, *before, bytes_max=2**26, **fields):
        """Return the response to a Range that follows the operations ``before`` in a transaction."""
        request, response = (
            pb.RangeRequest(**{"key": b"\0", "range_end": b"\0", **fields}),
            pb.RangeResponse(),
        )
        run_to_completion(self.steps(request, response, *before, bytes_max=bytes_max))
        return response

    def pages(self, *before, limit=200, **fields):
        span = {"key": b"\0", "range_end": b"\0"}
        while True:
            yield (page := self.range(*before, limit=limit, **span, **fields))
            if not page.more:
                return
            last = page.kvs[-1].key
            span.update({"range_end": last} if fields.get("sort_order") else {"key": last + b"\0"})


# -- against a model --------------------------------------------------------------------------


def expected(state, request, page_bytes):
    """Return (kvs, count, more) as etcd's documentation defines them, with the page cut at ``page_bytes``."""
    start, end = keys.span(request.key, request.range_end)
    kvs = [pb.KeyValue(key=key[5:], **fields) for key, fields in sorted(state.items()) if start <= key < end]
    count = len(kvs)
    if request.count_only:
        return [], count, False
    kvs = [
        kv
        for kv in kvs
        if request.min_mod_revision <= kv.mod_revision <= (request.max_mod_revision or 2**63)
        if request.min_create_revision <= kv.create_revision <= (request.max_create_revision or 2**63)
    ]
    kvs.sort(key=lambda kv: getattr(kv, SORT_FIELDS[request.sort_target]), reverse=request.sort_order == 2)
    page = []
    for kv in kvs:
        holds_value = not request.keys_only or request.sort_target == request.VALUE
        page_bytes -= len(keys.PREFIX + kv.key) + len(kv.value) * holds_value + KEY_VALUE_BYTES
        if request.limit and page and (len(page) == request.limit or page_bytes < 0):
            break
        if request.keys_only:
            kv.ClearField("value")
        page.append(kv)
    return page, count, len(page) < len(kvs)


def applied(state, revision, mutations):
    state = dict(state)
    for mutation in mutations:
        if isinstance(mutation, Put):
            old = state.get(mutation.key, {"create_revision": revision, "version": 0})
            state[mutation.key] = {
                **old,
                "mod_revision": revision,
                "version": old["version"] + 1,
                "value": mutation.value,
            }
        else:
            state = {key: kv for key, kv in state.items() if not mutation.start <= key < mutation.end}
    return state


@pytest.mark.parametrize("seed", range(12))
def test_random_ranges_between_random_writes_equal_a_plain_model(monkeypatch, seed):
    def key():
        return b"%02d" % rng.randrange(80)

    def mutations():
        starts = [rng.randrange(80) for _ in range(rng.choice((0, 0, 0, 1, 2)))]
        spans = [(b"etcd/%02d" % start, b"etcd/%02d" % (start + rng.choice((1, 3, 19)))) for start in starts]
        names = {keys.PREFIX + key() for _ in range(rng.choice((1, 2, 20)))}
        names = [name for name in sorted(names) if not any(low <= name < high for low, high in spans)]
        puts = [Put(name, rng.randbytes(rng.choice((0, 1, 1, 300)))) for name in names]
        return [*puts, *(DeleteRange(*span) for span in spans)]

    def action(mutation):
        if isinstance(mutation, Put):
            return Write(mutation, False)
        return pb.DeleteRangeRequest(key=mutation.start[5:], range_end=mutation.end[5:])

    rng = Random(seed)
    monkeypatch.setattr(view, "PAGE_KEYS", rng.choice((3, 7)))
    monkeypatch.setattr(ranges, "SORT_STEP_KEYS", 5)
    monkeypatch.setattr(ranges, "STEP_KEYS", 4)
    monkeypatch.setattr(counts, "BLOCK_KEYS", 2)
    monkeypatch.setattr(counts, "BLOCK_GROWTH_MAX", 2)
    monkeypatch.setattr(counts, "CHANGE_WORK", rng.choice((0, 0, 1)))
    monkeypatch.setattr(counts, "CACHE_RANGES_MAX", rng.choice((2, 50)))
    monkeypatch.setattr("journal.space.recent.FOLD_RECENT_BYTES_MAX", rng.choice((600, 2**20)))
    store, states = Store(monkeypatch), [{}]
    for _ in range(200):
        if rng.random() < 0.4 and (written := mutations()):
            store.write(*written)
            states.append(applied(states[-1], len(states), written))
        if rng.random() < 0.2:
            store.world.flush()
        if rng.random() < 0.03 and len(states) > 4:
            store.world.fold(pack_compaction(len(states) - 3))
        fields = {"key": rng.choice((b"\0", key())), "range_end": rng.choice((b"\0", b"\0", b"", key()))}
        fields |= {"limit": rng.choice((0, 1, 2, 5, 30)), "keys_only": rng.random() < 0.2}
        fields |= {"count_only": rng.random() < 0.1, "sort_order": rng.randrange(3)}
        fields["sort_target"] = rng.choice((0, 0, rng.randrange(5)))
        for bound in ("min_mod", "max_mod", "min_create", "max_create"):
            fields[f"{bound}_revision"] = rng.randrange(len(states)) if rng.random() < 0.08 else 0
        fields["revision"] = rng.randrange(store.space.compacted, len(states)) if rng.random() < 0.4 else 0
        own = mutations() if rng.random() < 0.3 else []
        state = states[fields["revision"]] if fields["revision"] else applied(states[-1], len(states), own)
        bytes_max = rng.choice((500, 2_000, 2**20)) if fields["limit"] else 2**20
        response = store.range(*map(action, own), bytes_max=bytes_max, **fields)
        model = expected(state, pb.RangeRequest(**fields), bytes_max)
        assert (list(response.kvs), response.count, response.more) == model, fields


# -- work -------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"keys_only": True},
        {"sort_order": "DESCEND"},
        {"min_mod_revision": 1, "limit": 400},
        {"revision": 8},
    ],
    ids=str,
)
@pytest.mark.parametrize("writes", [0, 3])
def test_all_pages_of_a_list_read_each_key_about_twice(monkeypatch, fields, writes):
    store, rng, listed = Store(monkeypatch, KEYS), Random(1), 0
    for page in store.pages(**fields):
        listed += len(page.kvs)
        for _ in range(writes):
            store.write(
                Put(b"etcd/%04d+" % rng.randrange(KEYS), b""), Delete(b"etcd/%04d" % rng.randrange(KEYS))
            )
    assert abs(listed - KEYS) < 30 and store.work < 3.2 * KEYS


def test_pages_after_a_write_in_their_transaction_read_each_key_about_twice(monkeypatch):
    store = Store(monkeypatch, KEYS)
    before = Write(Put(b"etcd/9", b""), False), pb.DeleteRangeRequest(key=b"3998", range_end=b"4")
    assert [page.count for page in store.pages(*before)] == list(range(KEYS - 1, 0, -200))
    assert store.work < 2.5 * KEYS


def test_interleaved_lists_at_different_revisions_count_the_range_once(monkeypatch):
    store, lists = Store(monkeypatch, KEYS), []
    for number in range(5):
        store.write(Put(b"etcd/new%d" % number, b""))
        lists.append(store.pages(revision=store.space.revision, limit=1_000))
    for first, *others in zip(*lists, strict=True):
        assert [page.count - first.count for page in others] == [1, 2, 3, 4]
    assert store.work < 6.5 * KEYS


def test_list_takes_the_count_that_another_finished_while_it_waited(monkeypatch):
    store, response = Store(monkeypatch, KEYS), pb.RangeResponse()
    waiting = store.steps(pb.RangeRequest(key=b"\0", range_end=b"\0", count_only=True), response)
    next(waiting)
    store.range(count_only=True)
    run_to_completion(waiting)
    assert (response.count, store.work) == (KEYS, KEYS + view.PAGE_KEYS)


@pytest.mark.parametrize(
    "fields", [{"limit": 1}, {"limit": 1, "sort_order": "DESCEND"}, {"count_only": True}]
)
def test_end_of_a_queue_is_read_in_a_few_blocks_however_far_the_queue_has_moved(monkeypatch, fields):
    store = Store(monkeypatch, 1_000)
    store.range(count_only=True)
    for first in range(0, 1_600, 20):
        puts = (Put(b"etcd/%04d" % (number + 1_000), b"") for number in range(first, first + 20))
        store.write(*puts, DeleteRange(b"etcd/", b"etcd/%04d" % (first + 20)))
        store.work = 0
        assert store.range(range_end=b"%04d" % (first + 1_019), **fields).count == 999
        assert store.work < 700
    [(blocks, _size)] = store.counts._cache.values()
    assert len(blocks.counts) < 22


def test_range_is_counted_again_if_more_keys_changed_than_it_has(monkeypatch):
    store = Store(monkeypatch, 500)
    store.range(count_only=True)
    for _ in range(4):
        store.write(*(Put(b"etcd/x%d-%d" % (store.space.revision, number), b"") for number in range(500)))
        store.write(DeleteRange(b"etcd/x", b"etcd/y"))
    store.work = 0
    assert (store.range(count_only=True).count, store.work) == (500, 500)


def test_count_survives_the_compaction_of_the_revision_that_it_starts_from(monkeypatch):
    store, response = Store(monkeypatch, 500), pb.RangeResponse()
    store.range(count_only=True)
    store.write(Put(b"etcd/new", b""))
    steps = store.steps(pb.RangeRequest(key=b"\0", range_end=b"\0", count_only=True), response)
    next(steps)
    store.world.fold(pack_compaction(store.space.revision))
    run_to_completion(steps)
    assert response.count == 501


@pytest.mark.parametrize(("limit", "value"), [("CACHE_RANGES_MAX", 3), ("CACHE_BYTES_MAX", 2_200)])
def test_cache_of_counts_is_bounded(monkeypatch, limit, value):
    monkeypatch.setattr(counts, limit, value)
    store = Store(monkeypatch, 500)
    for number in range(10):
        store.write(Put(b"etcd/new%d" % number, b""))
        store.range(count_only=True, revision=store.space.revision)
    assert len(store.counts._cache) == 3


@pytest.mark.parametrize(
    "fields", [{}, {"limit": 1}, {"sort_target": "MOD", "sort_order": "DESCEND"}], ids=str
)
def test_large_range_is_read_sorted_and_filled_in_short_steps(monkeypatch, fields):
    monkeypatch.setattr(ranges, "SORT_STEP_KEYS", STEP_KEYS)
    monkeypatch.setattr(
        ranges, "sorted", lambda rows, **how: sorts.append(len(rows)) or sorted(rows, **how), False
    )
    store, response, done, sorts = Store(monkeypatch, KEYS), pb.RangeResponse(), 0, [0]
    for _work in store.steps(pb.RangeRequest(key=b"\0", range_end=b"\0", **fields), response):
        assert store.work + len(response.kvs) - done <= 2 * STEP_KEYS
        done = store.work + len(response.kvs)
    assert response.count == KEYS and max(sorts) <= STEP_KEYS


def test_pages_in_one_transaction_each_get_a_key_until_the_response_is_full(monkeypatch):
    store = Store(monkeypatch)
    store.is_txn = True
    store.write(*(Put(b"etcd/%d" % number, bytes(1_000)) for number in range(9)))
    page = pb.RangeRequest(key=b"\0", range_end=b"\0", limit=100)
    assert [len(store.range(*[page] * before, limit=100, bytes_max=5_000).kvs) for before in range(3)] == [
        2,
        1,
        1,
    ]
    with pytest.raises(CallFailed, match="--etcd-response-mib"):
        store.range(*[page] * 3, limit=100, bytes_max=5_000)
