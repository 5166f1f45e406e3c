"""The master's HTTP endpoints for tools. Each shows what the caller could describe through ECS."""

from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address
from urllib.parse import parse_qsl

from cluster.feed import decode_all
from cluster.offers import frameworks
from journal.http import Reply
from journal.util.endpoints import endpoint_of, host_port
from synod.api.auth.policy.charging import on_own_work, on_work
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.tenants import CLUSTER
from synod.api.aws.errors import invalid
from synod.api.console.wire import call_of
from synod.api.core.ports import Call
from synod.api.core.routes import Visit
from synod.api.ecs.arns import EcsArns
from synod.api.mesos import rights
from synod.api.mesos.listing import Listing, counted, resources_of, tasks_of
from synod.api.mesos.wire import VERSION, Json, dumps

PUBLIC = tuple(f"{start}/{name}" for start in ("", "/master") for name in ("version", "health", "redirect"))
TASKS_LIMIT_DEFAULT = 100


def calls(cluster: str) -> list[Call]:
    reads = {
        "state": _state,
        "state-summary": _summary,
        "slaves": _slaves,
        "frameworks": _frameworks,
        "tasks": _tasks,
        "roles": _roles,
    }
    return [
        ("GET", "(?:master/)?version", _version),
        ("GET", "(?:master/)?health", _health),
        ("GET", "(?:master/)?redirect", _redirect),
        ("POST", "(?:master/)?teardown", partial(_teardown, cluster)),
        *(
            ("GET", rf"(?:master/)?{name}(?:\.json)?/?", partial(_read, read, cluster))
            for name, read in reads.items()
        ),
    ]


def master_info(visit: Visit, cluster: str) -> Json:
    """Describe this process as the caller reached it. Every process is the leader."""
    host, port = _here(visit)
    number, address = 0, {"hostname": host, "port": port}
    with suppress(ValueError):
        number, address = int.from_bytes(IPv4Address(host).packed, "little"), {**address, "ip": host}
    pid = f"master@{endpoint_of(host, port)}"
    return {
        "id": cluster,
        "ip": number,
        "port": port,
        "pid": pid,
        "hostname": host,
        "version": VERSION,
        "address": address,
    }


def _here(visit: Visit) -> tuple[str, int]:
    with suppress(ValueError):
        return host_port(visit.request.headers.get("host", ""))
    return host_port(visit.api.settings.listen)


def _json(value: object) -> Reply:
    return Reply(dumps(value).encode(), 200, "application/json")


def _listing(visit: Visit, cluster: str) -> Listing:
    arns = visit.api.arns(EcsArns)
    visit.require(on_own_work(visit.who, arns, "ecs:ListTasks", cluster))
    return Listing(
        visit.api.live.state,
        cluster,
        lambda team, task: visit.may(on_work(arns, "ecs:DescribeTasks", cluster, team, task)),
    )


def _to_see_agents(visit: Visit, cluster: str) -> Need:
    arns = visit.api.arns(EcsArns)
    return Need(
        "ecs:DescribeContainerInstances", arns.instance(cluster, "*"), {CLUSTER: arns.cluster(cluster)}
    )


def _agents(visit: Visit, cluster: str, listing: Listing) -> list[Json]:
    return listing.agents() if visit.may(_to_see_agents(visit, cluster)) else []


def _by_life(visit: Visit, listing: Listing) -> Json:
    names = [name for name in listing.frameworks if visit.request.query.get("framework_id") in (None, name)]
    every = list(map(listing.framework, names))
    return {
        "frameworks": [each for each in every if not each["unregistered_time"]],
        "completed_frameworks": [each for each in every if each["unregistered_time"]],
        "unregistered_frameworks": [],
    }


async def _read(read: Callable[[str, Visit], Json], cluster: str, visit: Visit) -> Reply:
    await decode_all(await visit.api.live.latest())
    return _json(read(cluster, visit))


async def _version(_visit: Visit) -> Reply:
    return _json({"version": VERSION})


async def _health(_visit: Visit) -> Reply:
    return Reply(b"")


async def _redirect(visit: Visit) -> Reply:
    return Reply(b"", 307, headers={"location": f"//{endpoint_of(*_here(visit))}"})


def _state(cluster: str, visit: Visit) -> Json:
    listing, master = _listing(visit, cluster), master_info(visit, cluster)
    agents = _agents(visit, cluster, listing)
    active = sum(agent["active"] for agent in agents)
    return {
        **{name: master[name] for name in ("version", "id", "pid", "hostname")},
        "cluster": cluster,
        "leader": master["pid"],
        "leader_info": {name: master[name] for name in ("id", "pid", "port", "hostname")},
        "activated_slaves": active,
        "deactivated_slaves": len(agents) - active,
        "flags": {},
        "slaves": agents,
        "recovered_slaves": [],
        "orphan_tasks": [],
        **_by_life(visit, listing),
    }


def _summary(cluster: str, visit: Visit) -> Json:
    listing, on_agent, shown = _listing(visit, cluster), defaultdict(list), []
    for framework in _by_life(visit, listing)["frameworks"]:
        for task in tasks_of(framework):
            on_agent[task["slave_id"]].append(task)
        brief = {
            name: value
            for name, value in framework.items()
            if not name.endswith(("tasks", "offers", "executors"))
        }
        agents = sorted({task["slave_id"] for task in framework["tasks"]})
        shown.append({**brief, **counted(tasks_of(framework)), "slave_ids": agents})
    slaves = [
        {
            **it,
            **counted(on_agent[it["id"]]),
            "framework_ids": sorted({t["framework_id"] for t in on_agent[it["id"]]}),
        }
        for it in _agents(visit, cluster, listing)
    ]
    return {"hostname": _here(visit)[0], "cluster": cluster, "slaves": slaves, "frameworks": shown}


def _slaves(cluster: str, visit: Visit) -> Json:
    visit.require(_to_see_agents(visit, cluster))
    agents = Listing(visit.api.live.state, cluster, lambda _team, _task: False).agents()
    wanted = visit.request.query.get("slave_id")
    return {"slaves": [agent for agent in agents if wanted in (None, agent["id"])], "recovered_slaves": []}


def _frameworks(cluster: str, visit: Visit) -> Json:
    return _by_life(visit, _listing(visit, cluster))


def _tasks(cluster: str, visit: Visit) -> Json:
    query, listed = visit.request.query, _by_life(visit, _listing(visit, cluster))
    offset = _count(query, "offset", 0)
    limit = None if query.get("limit") == "-1" else _count(query, "limit", TASKS_LIMIT_DEFAULT)
    every = (
        task for each in (*listed["frameworks"], *listed["completed_frameworks"]) for task in tasks_of(each)
    )
    tasks = [task for task in every if query.get("task_id") in (None, task["id"])]
    tasks.sort(
        key=lambda it: [each["timestamp"] for each in it["statuses"]], reverse=query.get("order") != "asc"
    )
    return {"tasks": tasks[offset:][:limit]}


def _count(query: dict[str, str], name: str, default: int) -> int:
    text = query.get(name, str(default))
    if not (text.isascii() and text.isdigit() and len(text) < 12):
        raise invalid(f"{name}: expected a whole number, got {text[:40]!r}")
    return int(text)


def _roles(cluster: str, visit: Visit) -> Json:
    listing, arns = _listing(visit, cluster), visit.api.arns(EcsArns)
    shares = visit.api.live.state.shares(cluster)
    members: dict[str, list[Json]] = {
        team: [] for team in shares if visit.may(on_work(arns, "ecs:DescribeTasks", cluster, team))
    }
    for framework in _by_life(visit, listing)["frameworks"]:
        members.setdefault(framework["role"], []).append(framework)
    roles = []
    for name in sorted(members):
        total: Counter[str] = Counter()
        for framework in members[name]:
            total.update({kind: amount for kind, amount in framework["resources"].items() if kind != "ports"})
        weight, ids = (
            shares[name].record.weight if name in shares else 1.0,
            [it["id"] for it in members[name]],
        )
        roles.append(
            {"name": name, "weight": weight, "frameworks": ids, "resources": {**resources_of({}), **total}}
        )
    return {"roles": roles}


async def _teardown(cluster: str, visit: Visit) -> Reply:
    visit.require(on_own_work(visit.who, visit.api.arns(EcsArns), "ecs:StopTask", cluster))
    given = {**visit.request.query, **dict(parse_qsl(visit.request.body.decode(errors="replace")))}
    if not (name := given.get("frameworkId", "").strip()):
        raise invalid("Missing 'frameworkId' query parameter in the request body")
    at = frameworks.framework_of(await visit.api.live.latest(), cluster, name)
    if at is None:
        raise invalid("No framework found with specified ID")
    rights.require_stopping(visit, cluster, at.record)
    await call_of(visit).commit(lambda state: frameworks.tear_down(state, cluster, name, visit.api.wall()))
    return Reply(b"")
