"""Reading an app, and its translation."""

import copy
import itertools
import random
from contextlib import suppress

import pytest

from cluster.fit.demands import demands_of
from cluster.kinds import NAME
from cluster.records import TaskDefinition
from schedulers.service.bounds import maximum_live, minimum_healthy
from synod.api.aws.errors import ApiError
from synod.api.marathon import ids, translate
from synod.api.marathon.fields import Fields
from synod.api.marathon.selectors import selector
from synod.api.marathon.spec import merged, read_app
from tests.harness.sets import in_ci

PLAIN = {"id": "/a", "cmd": "x"}
DOCKER = {
    "id": "shop/web",
    "args": ["--fast"],
    "cpus": 0.25,
    "mem": 64.5,
    "gpus": 1,
    "user": "web",
    "env": {"A": "1"},
    "labels": {"traefik.enable": "true"},
    "dependencies": ["../db"],
    "networks": [{"mode": "container/bridge"}],
    "container": {
        "docker": {"image": "nginx", "parameters": [{"key": "label", "value": "k=v"}]},
        "portMappings": [{"containerPort": 80, "servicePort": 9}, {"containerPort": 53, "protocol": "udp"}],
        "volumes": [{"containerPath": "/in", "hostPath": "/out", "mode": "RO"}],
    },
    "fetch": [{"uri": "file:///a.tgz", "extract": False, "destPath": "b"}],
    "healthChecks": [{"protocol": "MESOS_HTTPS", "path": "up", "maxConsecutiveFailures": 0}],
    "constraints": [["@zone", "GROUP_BY", "3"], ["rack", "like", "a.*"], ["hostname", "MAX_PER", "1"]],
    "upgradeStrategy": {"minimumHealthCapacity": 0.5, "maximumOverCapacity": 0.2},
    "taskKillGracePeriodSeconds": 9,
}
OF_MARATHON_1_4 = {
    "id": "/a",
    "cmd": None,
    "args": None,
    "user": None,
    "executor": "",
    "uris": [],
    "storeUrls": [],
    "backoffSeconds": 1,
    "backoffFactor": 1.15,
    "maxLaunchDelaySeconds": 3600,
    "secrets": {},
    "readinessChecks": [],
    "ipAddress": None,
    "residency": None,
    "acceptedResourceRoles": ["*"],
    "killSelection": "YOUNGEST_FIRST",
    "ports": [10001],
    "portDefinitions": [{"port": 10001}],
    "unreachableStrategy": {"inactiveAfterSeconds": 300, "expungeAfterSeconds": 600},
    "healthChecks": [{"protocol": "TCP", "portIndex": 0, "ignoreHttp1xx": False, "delaySeconds": 15}],
    "container": {
        "type": "DOCKER",
        "docker": {"image": "i", "network": "BRIDGE", "portMappings": [{"containerPort": 80, "labels": {}}]},
    },
}


def translated(app):
    spec = read_app(app)
    return translate.definition_of(spec, 1, 0), *translate.placement(spec)


def test_a_docker_app_becomes_a_definition_and_placement_rules():
    definition, constraints, strategy = translated(DOCKER)
    (main,) = definition.container_definitions
    assert (definition.family, definition.network_mode, main.argv) == (
        "shop--web-marathon",
        "bridge",
        ("--fast",),
    )
    assert (main.cpu, main.memory, definition.claim().resources, main.stop_timeout) == (
        256,
        65,
        {"GPU": 1},
        9,
    )
    assert main.docker_labels == {"traefik.enable": "true", "k": "v"}
    assert (main.health_check.command, main.probed()) == (("HTTPS", "port_0", "/up"), (0, 80))
    assert main.mount_points[0].read_only and definition.volumes[0].host.source_path == "/out"
    (download,) = definition.mesos_sandbox.downloads
    assert (download.extract, download.output_file) == (False, "b")
    variables = {each.name: each.value for each in main.environment}
    assert variables["MARATHON_APP_VERSION"] == "1970-01-01T00:00:00.000Z"
    assert (variables["MARATHON_APP_LABEL_TRAEFIK_ENABLE"], variables["A"]) == ("true", "1")
    assert [each.expression for each in constraints] == ["attribute:rack =~ 'a.*'", ""]
    assert [each.field for each in strategy] == ["attribute:ecs.availability-zone"]
    assert read_app(DOCKER)["dependencies"] == ["/db"]


def test_an_app_runs_on_docker_agents_exactly_if_it_has_an_image():
    for app, wanted in ((DOCKER, "docker"), (PLAIN, "process")):
        (demand,) = (it for it in demands_of(translated(app)[0]) if it.attribute == "runtime")
        assert [it for it in ("docker", "process") if not demand.refusal({"runtime": it})] == [wanted]


def test_a_service_port_is_claimed_only_if_it_is_required():
    app = {**PLAIN, "ports": [8000, 8001]}
    assert translated(app)[0].claim().ports == ()
    assert translated({**app, "requirePorts": True})[0].claim().ports == (8000, 8001)
    assert translated({**app, "container": {"docker": {"image": "i"}}})[0].claim().ports == ()
    assert translated({**PLAIN, "ports": []})[0].mesos_sandbox.drain_s == 0


def test_older_forms_and_defaults_pass_and_replace_the_newer_ones_in_an_update():
    spec = read_app(OF_MARATHON_1_4)
    assert (spec["networks"], spec["container"]["portMappings"][0]["containerPort"]) == (
        DOCKER["networks"],
        80,
    )
    plain = read_app({**PLAIN, "fetch": [{"uri": "old"}]})
    update = read_app(merged(plain, Fields({"args": ["a"], "uris": ["new"], "ports": [1, 2]}, "")))
    assert "cmd" not in update and update["fetch"][0]["uri"] == "new" and len(update["portDefinitions"]) == 2
    update = read_app(merged(plain, Fields({"container": OF_MARATHON_1_4["container"]}, "")))
    assert update["container"] == spec["container"]


def test_an_address_per_task_in_its_form_before_1_5():
    port = {"name": "http", "protocol": "tcp"}
    docker = {"image": "i", "portMappings": [{**port, "containerPort": 80}]}
    newer = read_app(
        {**PLAIN, "networks": [{"mode": "container", "name": "n"}], "container": {"docker": docker}}
    )
    address = {"networkName": "n", "groups": [], "labels": {}}
    user = {"ipAddress": address, "container": {"docker": {**docker, "network": "USER"}}}
    address = {**address, "discovery": {"ports": [{**port, "number": 80}]}}
    for older in (user, {"ipAddress": address, "container": {"docker": {"image": "i"}}}):
        assert read_app({**PLAIN, **older}) == newer == read_app(merged(read_app(PLAIN), Fields(older, "")))


def test_a_check_of_a_required_port_a_cached_download_and_the_default_executor_pass():
    app = {**PLAIN, "ports": [0, 81], "requirePorts": True, "healthChecks": [{"port": 81}]}
    app |= {"executor": "//cmd", "fetch": [{"uri": "/a", "cache": True}]}
    for more in ({}, {"container": {"docker": {"image": "i"}}}):
        assert translated(app | more)[0].container_definitions[0].probed() == (1, 81)


@pytest.mark.parametrize(
    ("fields", "path", "why"),
    [
        ({"id": "/Web"}, "/id", "lowercase"),
        ({"id": "/../a"}, "/id", "'..' is invalid"),
        ({"id": "a" * 201}, "/id", "at most 200"),
        ({"cmd": ""}, "/cmd", "needs cmd, args"),
        ({"args": ["y"]}, "/args", "either"),
        ({"cmd": "\ud800"}, "/cmd", "surrogate"),
        ({"cmd": "x" * 70_000}, "/", "at most 65536 bytes"),
        ({"cpus": float("nan")}, "/cpus", "expected a number"),
        ({"instances": 1.5}, "/instances", "whole number"),
        ({"instance": 2}, "/instance", "did you mean instances"),
        ({"env": {"A": {"secret": "s"}}}, "/env/A", "expected a string"),
        ({"backoffFactor": 2}, "/backoffFactor", "not supported"),
        ({"killSelection": "OLDEST_FIRST"}, "/killSelection", "YOUNGEST_FIRST"),
        ({"unreachableStrategy": "disabled"}, "/unreachableStrategy", "not supported"),
        ({"acceptedResourceRoles": ["slave_public"]}, "/acceptedResourceRoles", "not supported"),
        ({"readinessChecks": [{}]}, "/readinessChecks", "not supported"),
        ({"constraints": [["rack", "MAX_PER", "2"]]}, "/constraints(0)", "not supported"),
        ({"constraints": [["rack", "LIKE", "("]]}, "/constraints(0)", "invalid"),
        ({"constraints": [["a exists or attribute:b", "IS", "x"]]}, "/constraints(0)", "not the name"),
        ({"healthChecks": [{}, {}]}, "/healthChecks(1)", "one health check"),
        ({"healthChecks": [{"portIndex": 1}]}, "/healthChecks(0)/portIndex", "no TCP port"),
        ({"healthChecks": [{"path": "/a b"}]}, "/healthChecks(0)", "without spaces"),
        ({"ports": [81], "healthChecks": [{"port": 81}]}, "/healthChecks(0)/port", "set requirePorts"),
        ({"executor": "/bin/own"}, "/executor", "not supported"),
        ({"ipAddress": {"groups": ["a"]}}, "/ipAddress/groups", "not supported"),
        ({"ports": [1], "portDefinitions": [{"port": 2}]}, "/ports", "differ"),
        ({"container": {"portMappings": [{}]}}, "/container/portMappings", "network mode"),
        (
            {"container": {"volumes": [{"persistent": {"size": 1}}]}},
            "/container/volumes(0)/persistent",
            "not",
        ),
        ({"networks": [{"mode": "container"}]}, "/networks", "needs container.docker.image"),
        (
            {"container": {"docker": {"image": "i", "parameters": [{"key": "pid", "value": "host"}]}}},
            "/container/docker/parameters(0)/key",
            "expected add-host",
        ),
        (
            {"container": {"docker": {"image": "i", "parameters": [{"key": "init", "value": "maybe"}]}}},
            "/container/docker/parameters(0)/value",
            "expected true or false",
        ),
    ],
)
def test_what_is_wrong_or_would_have_no_effect_is_refused_with_its_path(fields, path, why):
    with pytest.raises(ApiError) as refused:
        translated({**PLAIN, **fields})
    (detail,) = refused.value.fields["details"]
    assert (refused.value.status, detail["path"]) == (422, path) and why in detail["errors"][0]


@pytest.mark.parametrize("size_max", in_ci(1, [6, 8]))
def test_no_two_ids_have_one_service(size_max):
    names = {}
    for letters in (it for size in range(1, size_max + 1) for it in itertools.product("a-./", repeat=size)):
        with suppress(ApiError):
            name = ids.service_name(id := ids.resolve("".join(letters)))
            assert NAME.fullmatch(name) and names.setdefault(name, id) == id
    assert names["a--a"] == "/a/a" and names["a-_a"] == "/a--a"


def test_an_update_can_always_move_and_has_marathons_bounds():
    for instances, least, over in itertools.product(range(1, 30), (0, 0.5, 0.99, 1), (0, 0.2, 1)):
        low, high = translate.percents(
            {"minimumHealthCapacity": least, "maximumOverCapacity": over}, instances
        )
        healthy = minimum_healthy(instances, low)
        assert maximum_live(instances, high) == max(
            healthy + 1, -(-instances * round(100 + 100 * over) // 100)
        )


def test_label_selectors():
    labels = {"a": "1", "b c": "x"}
    selected = {"": True, "a": True, "z": False, "a==1, b\\ c in (x, y)": True, "a notin (1)": False}
    assert {text: selector(text)(labels) for text in selected} == selected
    rng = random.Random(1)
    for _ in range(3000):
        with suppress(ApiError):
            selector("".join(rng.choices(["a", " ", ",", "==", "!=", " in", "(", ")", "\\"], k=6)))(labels)


ODD = (None, True, False, 0, -1, 1, 80, 0.5, 1e308, 10**30, "", "0", "x", "\0", "\udc80", "'\"", "é", "HOST")
ODD += (
    [],
    [[]],
    [None],
    [0],
    ["x"],
    [{}],
    {},
    {"": ""},
    {"\ud800": 1},
    {"value": "x"},
    "container",
    "COMMAND",
)


def places(value):
    for key in value if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ():
        yield value, key
        yield from places(value[key])


@pytest.mark.slow
@pytest.mark.parametrize("rounds", in_ci(1, [800, 4000]))
def test_any_json_is_refused_or_can_be_stored_and_sent_back(rounds):
    rng, accepted = random.Random(30), 0
    samples = [DOCKER, OF_MARATHON_1_4, read_app(DOCKER), read_app({**PLAIN, "healthChecks": [{}]})]
    address = {"networkName": "n", "discovery": {"ports": [{"number": 80, "name": "a"}]}}
    samples.append({**PLAIN, "ipAddress": address, "container": {"docker": {"image": "i"}}})
    for _ in range(rounds):
        app = copy.deepcopy(rng.choice(samples))
        for _ in range(rng.randint(1, 2)):
            holder, key = rng.choice(list(places(app)))
            other, its_key = rng.choice(list(places(rng.choice(samples))))
            key = (
                its_key
                if isinstance(holder, dict) and isinstance(its_key, str) and rng.random() < 0.3
                else key
            )
            holder[key] = copy.deepcopy(rng.choice([other[its_key], rng.choice(ODD)]))
        with suppress(ApiError):
            read_app(merged(samples[3], Fields(app, "")))
        try:
            spec, (definition, *_) = read_app(app), translated(app)
        except ApiError as error:
            assert error.status == 422 and error.message.encode()
            continue
        accepted += 1
        assert read_app(spec) == spec and TaskDefinition.unpack(definition.pack()) == definition
        assert translate.described(definition, spec)["mem"] >= spec["mem"]
    assert accepted > rounds / 20


def test_tuning_is_only_warned_of_where_that_is_possible():
    app, warnings = {"id": "/a", "cmd": "x"}, []
    tuning = {"backoffSeconds": 5, "killSelection": "OLDEST_FIRST", "unreachableStrategy": "disabled"}
    assert read_app(app | tuning, warn=warnings.append) == read_app(app)
    assert [warning.split()[0] for warning in warnings] == [f"/{name}" for name in tuning]
