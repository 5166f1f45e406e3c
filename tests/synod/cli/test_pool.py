"""``synod pool`` on real nodes, without a scheduler."""

from cluster import offers
from cluster.kinds import Kind
from cluster.offers.common import put_if
from cluster.records.pools import Act, Machine, PoolDecision, PoolStatus
from journal import sync

CLUSTER = "of-pools"


def test_a_pool_from_create_to_delete(synod, here):
    def pool(line):
        return synod("pool", *line.split(), "--cluster-name", CLUSTER)

    decision = PoolDecision(
        number=1, decided_at=1.0, act=Act.REQUEST, machines=("m",), message="1 task waits"
    )
    with sync.connect(here.endpoints) as journal:
        journal.offer(offers.create_cluster(CLUSTER))
        journal.offer(put_if(Kind.POOL_STATUS.key(CLUSTER, "w"), 0, PoolStatus(decisions=(decision,))))
        journal.offer(put_if(Kind.MACHINE.key(CLUSTER, "w", "m"), 0, Machine(name="m")))
    created = pool("create w --min 1 --max 5 --target 80 --idle 2m --warmup 1m --only-empty")
    assert (
        created.out
        == "pool w (the cluster's default) follows demand: 1 to 5 machines, target 80%, idle 120 s\n"
    )
    assert "no scheduler has a provider for it" in created.err
    assert "has its size set to 4" in pool("scale w 4").out
    assert "fixed at 4" in pool("list").out
    settings = pool("scale w AUTO --move-tasks --json").json["settings"]
    assert (settings["warmup_s"], settings["termination_protection"]) == (60, "DISABLED")
    shown = pool("show w").out
    assert "its provider has not started it yet" in shown and "1 task waits" in shown
    for line, error in {
        "scale w": "expected a size",
        "scale w ²": "expected 0 to 10000 or auto",
        "scale w 10001": "size: expected 0 to 10000, got 10001",
        "scale w --min 6": "maximum: expected 6 to 10000, got 5",
        "scale w --idle soon": "expected a duration",
    }.items():
        done = pool(line)
        assert done.code == 64 and error in done.err, done
    assert pool("release w m").out == "machine m was released\n"
    assert "0 to 2 machines" in pool("scale FARGATE --max 2").out
    assert "machines that go once they are empty: 1" in pool("delete w").out
    assert pool("list --json").json["pools"][0]["mode"] == "deleted"
    assert "w deleted - -" in " ".join(pool("list").out.split())
    with sync.connect(here.endpoints) as journal:
        journal.delete(Kind.MACHINE.key(CLUSTER, "w", "m"))
        journal.delete(Kind.POOL_STATUS.key(CLUSTER, "w"))
        journal.delete(Kind.POOL.key("FARGATE"))
        journal.delete(Kind.CLUSTER.key(CLUSTER))


def test_only_a_new_pool_has_defaults(synod):
    assert "Most machines.  [default: 10" in synod("pool", "create", "--help").out
    assert "Most machines.  [default" not in synod("pool", "scale", "--help").out
