"""What each key of a Compose file becomes."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from itertools import pairwise
from typing import Any

import pytest

from api.aws import model, shapes
from api.compose.load import File, Source, load, schema
from api.compose.project import Member, ProjectSpec
from api.compose.translate import Translated, translate
from api.files.shape import Unfit
from cluster.containers.confinement import tenant_refusal
from cluster.containers.runtimes import needs_container
from cluster.containers.sandbox import refusal
from cluster.fit.demands import OPTIONS, demands_of
from cluster.records import ContainerDefinition, TaskDefinition
from cluster.records.container_options import CheckTimes, ContainerOptions
from cluster.records.container_options import File as Copied
from cluster.records.pins import pinned_volumes
from cluster.records.services import Condition, Dependency, Restart
from cluster.syntax.networks import INTERNAL_LABEL, NETWORKS_LABEL
from tests.harness.sets import in_ci


def model_of(top: str = "", **services: str) -> dict[str, Any]:
    """``services``: the keys of each besides its image, in YAML's flow style."""
    lines = [f"  {name}: {{image: busybox, {keys}}}" for name, keys in services.items()]
    text = "\n".join(["name: shop", "services:", *lines, top])
    return load([File("compose.yaml", text.encode())], Source("/srv/shop", {"KEY": "s3cret"})).model


def made(top: str = "", processes: bool = False, **services: str) -> Translated:
    found = translate(model_of(top, **services), processes)
    assert ProjectSpec.from_map(found.spec.to_map()).to_map() == found.spec.to_map()
    operations = model.load("ecs").operations
    for each in found.spec.members:
        shapes.check(operations["RegisterTaskDefinition"].input, dict(each.definition))
        shapes.check(operations["CreateService"].input, dict(each.service))
    return found


def member(found: Translated, name: str = "web") -> Member:
    return next(each for each in found.spec.members if each.name == name)


def definition(found: Translated, name: str = "web") -> TaskDefinition:
    return TaskDefinition.from_map({**member(found, name).definition, "revision": 1})


def container(found: Translated, name: str = "web") -> ContainerDefinition:
    return definition(found, name).container_definitions[0]


def test_a_drain_step_may_be_given_by_its_label():
    assert (
        container(made(web="labels: {io.synod.drain: ./finish}")).docker_labels["io.synod.drain"]
        == "./finish"
    )


def test_each_service_is_a_member_after_those_that_it_depends_on():
    found = made(
        web="depends_on: {seed: {condition: service_completed_successfully},"
        " zdb: {condition: service_healthy, restart: true}, off: {required: false}}",
        seed="depends_on: [zdb]",
        zdb="restart: always",
        off="profiles: [debug]",
    )
    assert [each.name for each in found.spec.members] == ["zdb", "seed", "web"]
    assert member(found).starts_after == (
        Dependency(service="shop-seed", condition=Condition.SUCCEEDED),
        Dependency(service="shop-zdb", condition=Condition.HEALTHY),
    )
    assert member(found).restarts_with == ("shop-zdb",)
    assert needs_container(definition(found))
    assert (container(found).links, container(found).stop_timeout) == ((), 10)
    assert container(found, "zdb").is_checked, "by its image's HEALTHCHECK"
    assert not container(found, "seed").is_checked


@pytest.mark.parametrize(
    ("keys", "restart"),
    [
        ("", Restart(retries=0)),
        ("restart: no", Restart(retries=0)),
        ("restart: always", None),
        ("restart: unless-stopped", None),
        ("restart: on-failure", Restart(retries=None)),
        ("restart: 'on-failure:3'", Restart(retries=3)),
        ("restart: always, deploy: {restart_policy: {condition: none}}", Restart(retries=0)),
        ("deploy: {restart_policy: {condition: on-failure, max_attempts: 2}}", Restart(retries=2)),
        ("deploy: {restart_policy: {condition: any}}", None),
        ("deploy: {mode: global}", None),
    ],
)
def test_restart_policies(keys: str, restart: Restart | None):
    assert member(made(web=keys)).restart == restart


@pytest.mark.parametrize(
    ("deploy", "percent"),
    [
        ("", (0, 100)),
        ("replicas: 4", (75, 100)),
        ("replicas: 4, update_config: {parallelism: 2}", (50, 100)),
        ("replicas: 4, update_config: {parallelism: 0}", (0, 100)),
        ("replicas: 4, update_config: {order: start-first}", (100, 200)),
        ("replicas: 3, update_config: {order: start-first, parallelism: 1}", (100, 134)),
    ],
)
def test_an_update_replaces_as_many_tasks_at_once_as_the_file_says(deploy: str, percent: tuple[int, int]):
    given = member(made(web=f"deploy: {{{deploy}}}")).service["deploymentConfiguration"]
    assert (given["minimumHealthyPercent"], given["maximumPercent"]) == percent


def test_names_are_by_network():
    found = made(
        "networks: {front: , back: {name: inner}}",
        web="networks: {front: {aliases: [www]}, back: }, links: ['db:sql'], container_name: site",
        db="networks: [back], hostname: pg",
        plain="",
        alone="network_mode: none",
    )
    assert {
        it.name: container(found, it.name).docker_labels.get(NETWORKS_LABEL) for it in found.spec.members
    } == {
        "web": "inner=web,site;shop_front=web,site,www",
        "db": "inner=db,pg,sql",
        "plain": "shop_default=plain",
        "alone": None,
    }


def test_a_port_keeps_a_name_that_service_connect_can_use():
    ports = "{target: 80, name: http}, {target: 81, name: http}, {target: 82, name: Admin UI}"
    assert [it.name for it in container(made(web=f"ports: [{ports}]")).port_mappings] == ["http", "", ""]


def test_a_service_with_only_internal_networks_publishes_nothing():
    top, ports = "networks: {front: , back: {internal: true}}", "ports: ['127.0.0.1:80:80']"
    found = made(top, web=f"networks: [front, back], {ports}", db=f"networks: [back], {ports}", plain="")
    web, db, plain = (container(found, name) for name in ("web", "db", "plain"))
    assert [it.docker_labels.get(INTERNAL_LABEL) for it in (web, db, plain)] == [
        "shop_back",
        "shop_back",
        None,
    ]
    assert web.port_mappings and not db.port_mappings and not db.options.host_addresses
    assert any(note.startswith("services.db.ports: ignored, as in Compose") for note in found.notes)
    notes = made(top, processes=True, web="networks: [back], command: [ls]").notes
    assert any("internal is ignored" in note for note in notes)


def test_a_service_with_the_network_of_another_joins_its_task():
    found = made(
        web="", side="network_mode: 'service:web', depends_on: [db]", db="", last="depends_on: [side]"
    )
    assert [each.name for each in found.spec.members] == ["db", "web", "last"]
    side = definition(found).container_definitions[1]
    assert (side.options.network_of, side.essential) == ("web", False)
    assert member(found, "last").starts_after == (Dependency(service="shop-web"),)


def test_volumes_have_the_names_and_labels_of_earlier_releases():
    found = made("volumes: {data: }", web="volumes: ['data:/data', /cache, './conf:/conf:ro']")
    ours = {"com.docker.compose.project": "shop"}
    assert {
        it.name: it.docker_volume_configuration and it.docker_volume_configuration.labels
        for it in definition(found).volumes
    } == {
        "shop_data": {**ours, "io.synod.pinned": "true", "com.docker.compose.volume": "data"},
        "shop_web--cache-7afa528c": {
            **ours,
            "io.synod.pinned": "exclusive",
            "io.synod.replaces": "web--cache",
        },
        "srv-shop-conf": None,
    }


@pytest.mark.parametrize(
    ("web", "other", "together"),
    [
        ("volumes: ['data:/a']", "volumes: ['data:/b:ro']", True),
        ("volumes: ['./x:/a']", "volumes: ['./x/y:/b:ro']", True),
        ("volumes: [/a]", "volumes_from: ['web:ro']", True),
        ("volumes: ['./x:/a']", "volumes_from: [web]", True),
        ("volumes: ['path:/a']", "volumes: ['path:/b']", True),
        ("volumes: ['./x:/a:ro']", "volumes: ['./x:/b:ro']", False),
        ("volumes: ['./x:/a']", "volumes: ['./xy:/b:ro']", False),
    ],
)
def test_services_that_share_data_share_a_pinned_volume(web: str, other: str, together: bool):
    found = made(
        "volumes: {data: , path: {driver_opts: {type: none, o: bind, device: /x}}}", web=web, other=other
    )
    one, two = (
        {it.name for it in pinned_volumes(definition(found, name)) if not it.exclusive}
        for name in ("web", "other")
    )
    assert bool(one & two) is together


@pytest.mark.parametrize(
    ("keys", "options"),
    [
        ("cpus: 0.25", {"cpu_limit": 0.25}),
        ("deploy: {resources: {limits: {cpus: 8, pids: 5}}}", {"cpu_limit": 8, "pids_limit": 5}),
        ("cpu_quota: 5000, cpu_period: 10000", {"cpu_limit": 0.5}),
        ("entrypoint: []", {"no_entrypoint": True}),
        ("entrypoint: ''", {"no_entrypoint": True}),
        ("stop_signal: SIGINT, group_add: [12]", {"stop_signal": "SIGINT", "group_add": ("12",)}),
        ("logging: {driver: local}", {"log_driver": "local"}),
        ("volumes: ['./x:/x:z']", {"mount_options": {"/x": ("z",)}}),
        (
            "ports: ['127.0.0.1:81:80', '[::1]:81:80']",
            {"host_addresses": {"81:80/tcp": ("127.0.0.1", "::1")}},
        ),
        (
            "healthcheck: {test: x, interval: 500ms, retries: 50}",
            {"health": CheckTimes(interval_ms=500, retries=50)},
        ),
        ("healthcheck: {interval: 1m}", {"health": CheckTimes(interval_ms=60_000)}),
        ("secrets: [key]", {"files": (Copied(path="/run/secrets/key", content="s3cret"),)}),
        (
            "configs: [{source: text, target: /etc/a, uid: '7', mode: 0440}]",
            {"files": (Copied(path="/etc/a", content="$1", uid=7, mode=0o440),)},
        ),
    ],
)
def test_what_ecs_has_no_field_for_is_an_option(keys: str, options: dict[str, Any]):
    top = "secrets: {key: {environment: KEY}}\nconfigs: {text: {content: $$1}}"
    found = made(top, web=keys)
    assert container(found).options == ContainerOptions(**options)
    assert definition(found).claim().cpu == 0
    assert OPTIONS in demands_of(definition(found))
    assert refusal(definition(found))
    as_process = made(top, processes=True, web=keys)
    assert not container(as_process).docker_labels
    assert keys.startswith("entrypoint") or any(it.startswith("services.web") for it in as_process.notes)


def test_volumes_that_one_service_needs_together_get_one_home():
    found = made(
        "volumes: {a: , b: , c: }",
        one="volumes: ['a:/a', /own]",
        two="volumes: ['b:/b']",
        web="volumes: ['a:/a:ro', 'b:/b:ro']",
        apart="volumes: ['c:/c']",
    )
    writes = {
        name: {it.name: it.writes for it in pinned_volumes(definition(found, name))}
        for name in ("two", "apart")
    }
    assert writes == {"two": {"shop_a": False, "shop_b": True}, "apart": {"shop_c": True}}


def test_only_memswap_limit_gives_swap():
    assert container(made(web="mem_limit: 64m")).linux_parameters is None
    assert container(made(web="mem_limit: 64m, memswap_limit: 96m")).linux_parameters.max_swap == 32
    assert container(made(web="mem_limit: 64m, memswap_limit: -1")).linux_parameters.max_swap > 1 << 20


def test_a_check_within_the_ranges_of_ecs_needs_no_option():
    found = made(web="healthcheck: {test: x, interval: 10s}")
    assert container(found).health_check.timeout == 30
    assert OPTIONS not in demands_of(definition(found))


@pytest.mark.parametrize(
    "keys",
    [
        "uts: host",
        "userns_mode: host",
        "runtime: other",
        "oom_score_adj: -1",
        "pids_limit: -1",
        "cgroup: host",
    ],
)
def test_a_tenant_is_refused_options_that_reach_the_machine(keys: str):
    assert "option" in tenant_refusal(definition(made(web=keys)), "shop")
    assert tenant_refusal(definition(made(web="cpus: 1, pids_limit: 9, entrypoint: []")), "shop") is None


@pytest.mark.parametrize(
    ("web", "db", "error"),
    [
        ("depends_on: {db: {condition: service_healthy}}", "healthcheck: {disable: true}", "no health check"),
        (
            "depends_on: {db: {condition: service_completed_successfully}}",
            "restart: always",
            "never completes",
        ),
        ("restart: sometimes", "", "web.restart: expected no, always"),
        ("network_mode: 'container:x'", "", "web.network_mode: expected bridge"),
        ("pid: 'service:db'", "", "web.pid: expected host"),
        ("volumes_from: ['container:x']", "", "only a service's volumes"),
        ("volumes_from: [db]", "volumes: [/a], scale: 2", "each replica of db has its own /a"),
        ("volumes: [{type: volume, target: /a, volume: {subpath: b}}]", "", "subpath: not supported"),
        ("labels: {io.synod.networks: 'x=y'}", "", "are Synod's own"),
        ("labels: {io.synod.htps: a.example}", "", "did you mean io.synod.https"),
        ("hostname: 'a;other=b'", "", "web.hostname: "),
        ("links: ['db:web']", "", "already names another service"),
        ("ports: ['127.0.0.1:1:1', '127.0.0.2:1:2']", "", "services.web: .*the same hostPort"),
        ("network_mode: 'service:db', dns: 10.0.0.1", "", "web.dns: set it in db"),
        ("mem_limit: 512", "", "web.mem_limit: Docker needs at least 6M"),
        ("cpus: 0.001", "", "web.cpus: the CPU limit"),
        ("network_mode: 'service:db', scale: 2", "", "as many replicas"),
        (
            "container_name: nextcloud-aio-mastercontainer, volumes: ['/run/docker.sock:/run/docker.sock']",
            "",
            "web.container_name: this program looks for",
        ),
    ],
)
def test_what_cannot_hold_is_refused(web: str, db: str, error: str):
    with pytest.raises(Unfit, match=error):
        made(web=web, db=db)


@pytest.mark.parametrize(("address", "is_refused"), [("10.5.0.2", True), ("10.5.0.20", False)])
def test_a_fixed_address_is_refused_only_if_the_file_relies_on_it(address, is_refused):
    with pytest.raises(Unfit, match=r"web\.environment.* relies on") if is_refused else nullcontext():
        made(
            "networks: {back: {}}",
            web=f"environment: {{DB: 'pg://{address}:5432'}}",
            db="networks: {back: {ipv4_address: 10.5.0.2}}",
        )


def test_a_proxy_stays_with_the_services_that_it_finds_at_its_engine():
    translated = made(
        proxy="volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro']",
        web="labels: [traefik.enable=true]",
        hidden="labels: [traefik.enable=false]",
    )
    pins = [pinned_volumes(definition(translated, name)) for name in ("proxy", "web", "hidden")]
    assert pins[0] and [it.name for it in pins[0]] == [it.name for it in pins[1]] and not pins[2]


def test_what_is_ignored_is_named_with_its_effect():
    found = made("networks: {back: {enable_ipv6: true}}", web="networks: [back], post_start: [{command: ls}]")
    assert set(found.notes) == {
        "networks.back.enable_ipv6: ignored: names resolve to IPv4 addresses only",
        "services.web.post_start: ignored: the commands are not run",
        "256 MiB of memory are reserved for web",
    }


def every_key(form: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    """Yield the paths of a form's keys, with 0 for a list and "it" for a name."""
    kind = {each.__name__ for each in type(form).__mro__}
    if "Fields" in kind:
        for key, inner in form.forms.items():
            yield from every_key(inner, (*path, key))
    elif kind & {"Many", "Named"}:
        yield from every_key(form.form, (*path, 0 if "Many" in kind else "it"))
    else:
        yield path


def test_every_key_that_is_loaded_is_known():
    resolved = ("extends", "env_file", "label_file")
    paths = [it for it in every_key(schema.FILE) if it[0] != "include" and not set(it) & set(resolved)]
    assert len(paths) > 200
    for path in paths:
        it = {
            "image": "busybox",
            "networks": {"it": {}},
            "volumes": [{"type": "volume", "source": "it", "target": "/a"}],
            "ports": [{"target": 80}],
            "depends_on": {"it": {}} if "depends_on" in path else {},
            "devices": [{"source": "/a"}],
            **{kind: [{"source": "it"}] for kind in ("secrets", "configs")},
        }
        given = {"name": "shop", "services": {"it": it}, "networks": {"it": {}}, "volumes": {"it": {}}}
        inner = given = given | {kind: {"it": {"file": "/a"}} for kind in ("secrets", "configs")}
        for key, following in pairwise(path):
            inner = inner[0] if key == 0 else inner.setdefault(key, [{}] if following == 0 else {})
        inner[path[-1]] = "1"
        error = ""
        try:
            translate(given)
        except Unfit as unfit:
            error = str(unfit)
        assert "unknown field" not in error, path


@pytest.mark.parametrize("rounds", in_ci(1, [60, 300]))
def test_any_value_anywhere_is_translated_or_refused(rounds):
    def places(value: Any) -> Iterator[tuple[Any, Any]]:
        for key in value if isinstance(value, dict) else range(len(value)) if isinstance(value, list) else ():
            yield value, key
            yield from places(value[key])

    odd = [
        None,
        True,
        -1,
        1e300,
        10**40,
        "",
        "web",
        "service:web",
        "a:b",
        "\0",
        "9" * 5000,
        [],
        [[]],
        {"a": {}},
    ]
    for seed in range(rounds):
        rng = random.Random(seed)
        given = model_of(
            "volumes: {data: }\nconfigs: {text: {content: a}}",
            web="ports: ['127.0.0.1:1:2'], volumes: ['data:/a', './b:/b'], links: [db], cpus: 1, tmpfs: /t,"
            " configs: [text], healthcheck: {test: x, interval: 1s}, ulimits: {nproc: 1}, mem_limit: 1g",
            db="deploy: {replicas: 1, restart_policy: {condition: any}}, extra_hosts: ['a=::1'], gpus: all",
        )
        inside, key = rng.choice(list(places(given)))
        inside[key] = rng.choice(odd)
        with suppress(Unfit):
            translate(given)


def test_networks_and_links_are_counted_before_they_are_multiplied():
    networks = ", ".join(f"n{number}" for number in range(17))
    with pytest.raises(Unfit, match=r"web\.networks: more than 16 networks"):
        made(f"networks: {{{networks}}}", web=f"networks: [{networks}]")
    links = ", ".join(f"db:n{number}" for number in range(32))
    with pytest.raises(Unfit, match=r"web\.links: db would have more than 32 names"):
        made(web=f"links: [{links}]", db="")


def test_those_that_share_a_written_host_path_are_kept_together():
    found = made(
        web="volumes: [/a/b:/m]",
        outer="volumes: ['/a:/m:ro']",
        inner="volumes: ['/a/b/c:/m:ro']",
        reader="volumes: ['/a/c:/m:ro']",
        alone="volumes: [/a-b:/m]",
    )
    kept = {each.name for each in found.spec.members if pinned_volumes(definition(found, each.name))}
    assert kept == {"web", "outer", "inner", "alone"}


def test_a_service_stays_where_the_data_in_its_host_path_is():
    bound = "driver_opts: {type: none, o: bind, device: /%s}"
    unpinned = "labels: {io.synod.pinned: 'false'}"
    found = made(
        f"volumes: {{own: {{{bound % 'own'}}}, nfs: {{{bound % 'nfs'}, {unpinned}}}}}",
        db="volumes: ['./data:/m']",
        bound="volumes: ['own:/m']",
        everywhere="volumes: ['nfs:/m']",
        many="volumes: ['./logs:/m'], scale: 2",
        reader="volumes: ['./conf:/m:ro']",
        proxy="volumes: ['/var/run/docker.sock:/m']",
    )
    kept = {each.name for each in found.spec.members if pinned_volumes(definition(found, each.name))}
    assert kept == {"db", "bound"}
    paths, engine, stay, _memory = found.notes
    assert paths.endswith("an empty directory: /srv/shop/conf, /srv/shop/data, /srv/shop/logs")
    assert engine.startswith("services.proxy.volumes: ") and "container_name" in engine
    assert stay.endswith("shop_host-paths-e3b0c442: bound, db")


def test_a_chain_of_volumes_from_is_counted():
    chain = {f"s{n}": f"volumes_from: [s{n - 1}]" for n in range(1, 60)}
    with pytest.raises(Unfit, match="inherits more than 2000 mounts"):
        made(s0=f"volumes: [{', '.join(f'/d{n}' for n in range(50))}]", **chain)


def test_a_service_may_have_a_dot_in_its_name():
    shares = "network_mode: 'service:shop.test', depends_on: {shop.test: {condition: service_healthy}}"
    main, side = definition(made(**{"shop.test": "", "side.car": shares}), "shop.test").container_definitions
    assert main.docker_labels[NETWORKS_LABEL] == "shop_default=shop.test"
    assert side.options.network_of == side.depends_on[0].container_name == main.name == "shop-test"


@pytest.mark.parametrize(
    ("image", "is_valid"),
    [
        *((it, False) for it in ("nginx:", "Nginx", ":1", "/app", "a//b", "a b", "a:1:2", "a@sha256:1")),
        *((it, True) for it in ("a_b/c--d.e:V_1.0", "Host:5000/a", "[::1]:5/a", f"a:1@sha256:{'0' * 64}")),
    ],
)
def test_an_image_that_cannot_exist_is_refused_before_anything_stops(image: str, is_valid: bool):
    given = {"name": "shop", "services": {"web": {"image": image}}}
    assert translate(given, processes=True)
    with nullcontext() if is_valid else pytest.raises(Unfit, match=r"web\.image: expected NAME"):
        translate(given)


def test_a_port_that_two_services_publish_is_named():
    found = made(a="ports: ['80:80', 7]", b="ports: ['80:81']", c="ports: ['80:80/udp', 7]")
    assert found.notes[:-1] == ("services.b.ports: a publishes port 80 too, so each needs its own machine",)


def test_a_note_names_a_few_of_many_services():
    [note] = made(**{f"s{n}": "" for n in range(10)}).notes
    assert note.endswith("s6, s7 and 2 more")


@pytest.mark.parametrize(
    ("keys", "grace_s"),
    [
        ("healthcheck: {test: x}", 600),
        ("healthcheck: {interval: 1s}", 600),
        ("healthcheck: {disable: true}", None),
        ("healthcheck: {test: x}, deploy: {update_config: {failure_action: rollback}}", None),
        ("", None),
    ],
)
def test_a_program_gets_longer_to_start_than_its_check_allows(keys: str, grace_s: int | None):
    assert member(made(web=keys)).service.get("healthCheckGracePeriodSeconds") == grace_s
