"""What each key of a Compose file becomes."""

import random
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from dataclasses import replace
from itertools import pairwise
from typing import Any

import pytest

from cluster.containers.confinement import tenant_refusal
from cluster.containers.runtimes import needs_container
from cluster.containers.sandbox import refusal
from cluster.fit.demands import COMPOSE_OPTIONS, OPTIONS, demands_of, escape_from_groups
from cluster.keys import ec2_id_of
from cluster.query import InstanceFacts, compiled
from cluster.records import ContainerDefinition, NetworkMode, TaskDefinition
from cluster.records.container_options import CheckTimes, ContainerOptions, HookCommand
from cluster.records.container_options import File as Copied
from cluster.records.pins import pinned_volumes
from cluster.records.services import Condition, Dependency, Restart
from cluster.syntax.networks import INTERNAL_LABEL, NETWORKS_LABEL
from synod.api.aws import model, shapes
from synod.compose.load import File, Source, load, schema
from synod.compose.project import Member, ProjectSpec
from synod.compose.translate import Translated, translate
from synod.compose.translate.grants import SecretFile
from synod.files.shape import Unfit
from tests.harness.sets import in_ci


def model_of(top: str = "", **services: str) -> dict[str, Any]:
    """``services``: the keys of each besides its image, in YAML's flow style."""
    lines = [f"  {name}: {{image: busybox, {keys}}}" for name, keys in services.items()]
    text = "\n".join(["name: shop", "services:", *lines, top])
    return load([File("compose.yaml", text.encode())], Source("/srv/shop", {"KEY": "s3cret"})).model


def read_secret(path: str) -> SecretFile:
    if path.endswith("missing"):
        raise ValueError("it is missing")
    data = b"\xff\0key" * (20_000 if path.endswith("large") else 1)
    return SecretFile(data, 0o640 if path.endswith("private") else 0o664, uid=70, gid=71)


def made(top: str = "", processes: bool = False, **services: str) -> Translated:
    found = translate(model_of(top, **services), processes, read_secret)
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


def test_a_service_of_processes_is_labelled_unless_only_its_image_has_a_command():
    assert container(made(processes=True, web="command: [ls]")).docker_labels == {
        "io.synod.runtime": "process"
    }
    assert not container(made(processes=True, web="")).docker_labels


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
    with pytest.raises(Unfit, match="an internal network is not supported"):
        made(top, processes=True, web="networks: [back], command: [ls]")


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
        (
            "secrets: [key]",
            {"secret_files": (Copied(path="/run/secrets/key", content="project-secret:key"),)},
        ),
        ("post_start: [{command: a b}]", {"post_start": (HookCommand(command=("a", "b")),)}),
        (
            "pre_stop: [{command: [a], user: root, working_dir: /w, environment: [A=1]}]",
            {
                "pre_stop": (
                    HookCommand(command=("a",), user="root", working_directory="/w", environment=("A=1",)),
                )
            },
        ),
        (
            "volumes: [{type: bind, source: /a, target: /b, bind: {create_host_path: false}}]",
            {"existing_mounts": ("/b",)},
        ),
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
    is_new = options.keys() & {"post_start", "pre_stop", "existing_mounts"}
    assert (COMPOSE_OPTIONS in demands_of(definition(found))) is bool(is_new)
    if options.keys() & {"no_entrypoint", "log_driver", "mount_options", "health"}:
        assert not container(made(top, processes=True, web=keys)).docker_labels
    else:
        with pytest.raises(Unfit, match=r"services\.web.*needs a container"):
            made(top, processes=True, web=keys)


def test_the_values_of_secrets_travel_beside_the_definitions():
    found = made(
        "secrets: {key: {environment: KEY}, open: {file: open}, own: {file: private}}",
        web="read_only: true, secrets: [open, own, {source: own, target: /k, uid: '1', mode: 0400}]",
        db="secrets: [key]",
    )
    assert found.spec.secrets == {"key": "czNjcmV0", "open": "/wBrZXk=", "own": "/wBrZXk="}
    assert found.spec.features == ["secrets"]
    shown = f"{[each.to_map() for each in found.spec.members]} {found}"
    assert not any(value in shown for value in ("s3cret", *found.spec.secrets.values()))
    assert [(it.path, it.mode, it.uid, it.gid) for it in container(found).options.secret_files] == [
        ("/run/secrets/open", 0o444, 0, 0),
        ("/run/secrets/own", 0o640, 70, 71),
        ("/k", 0o400, 1, 71),
    ]
    assert not definition(found).volumes, "or the file would be sent to the agents, unencrypted"
    assert COMPOSE_OPTIONS in demands_of(definition(found))


@pytest.mark.parametrize(
    ("file", "error"), [("missing", "it is missing; store it"), ("large", "at most 64 KiB")]
)
def test_a_file_that_cannot_be_a_secret_is_refused(file: str, error: str):
    with pytest.raises(Unfit, match=rf"secrets\.key.*{error}"):
        made(f"secrets: {{key: {{file: {file}}}}}", web="secrets: [key]")


def test_a_privileged_hook_counts_as_a_privileged_container():
    hooked = definition(made(web="pre_stop: [{command: a, privileged: true}]"))
    assert "privileged" in tenant_refusal(hooked, "shop")
    assert "privileged" in escape_from_groups(replace(hooked, network_mode=NetworkMode.AWSVPC))
    assert tenant_refusal(definition(made(web="post_start: [{command: a, user: root}]")), "shop") is None


@pytest.mark.parametrize(
    ("constraint", "machines"),
    [
        ("node.labels.disk == encrypted", "a"),
        ("node.labels.disk==ENCRYPTED", "a"),
        ("node.labels.disk != encrypted", "bc"),
        ("node.labels.disk != Plain", "ac"),
        ("node.hostname == db.example", "a"),
        ("node.hostname != db.example", "bc"),
        ("node.id == b", "b"),
        ("node.id != b", "ac"),
        ("node.platform.os == linux", "ab"),
        ("node.platform.arch == aarch64", "b"),
        ("node.platform.arch != amd64", "bc"),
    ],
)
def test_constraints_choose_machines_as_in_swarm(constraint: str, machines: str):
    linux = {"ecs.os-type": "linux"}
    attributes = {
        "a": linux | {"disk": "Encrypted", "synod.host": "db.example", "ecs.cpu-architecture": "x86_64"},
        "b": linux | {"disk": "plain", "synod.host": "db-example", "ecs.cpu-architecture": "arm64"},
        "c": {},
    }
    found = made(web=f"deploy: {{placement: {{constraints: ['{constraint}']}}}}")
    [query] = (compiled(each.expression) for each in definition(found).placement_constraints)
    facts = {
        name: InstanceFacts(attributes=own, ec2_instance_id=ec2_id_of(name))
        for name, own in attributes.items()
    }
    assert "".join(name for name in facts if query.matches(facts[name])) == machines
    assert "node.id" not in constraint or "node.id=b" in query.text  # which refusals show


def test_services_that_must_share_a_machine_share_their_constraints():
    on = "deploy: {placement: {constraints: [node.labels.%s == 1]}}"
    found = made(
        "volumes: {data: }",
        db=f"volumes: ['data:/a'], {on % 'a'}",
        web="volumes: ['data:/a:ro']",
        side=f"network_mode: 'service:web', {on % 'b'}",
        apart="",
    )
    counts = {it.name: len(definition(found, it.name).placement_constraints) for it in found.spec.members}
    assert counts == {"db": 2, "web": 2, "apart": 0}


def test_preferences_spread_and_one_replica_a_node_is_a_constraint():
    keys = "placement: {preferences: [{spread: node.labels.rack}], max_replicas_per_node: 1}"
    service = member(made(web=f"deploy: {{{keys}}}")).service
    assert [it["field"] for it in service["placementStrategy"]] == ["attribute:rack", "instanceId"]
    assert service["placementConstraints"] == [{"type": "distinctInstance"}]
    assert "placementStrategy" not in member(made(web=f"deploy: {{mode: global, {keys}}}")).service


@pytest.mark.parametrize(
    ("volume", "is_pinned"),
    [
        ("driver_opts: {type: ext4, device: /dev/sdb1}", True),
        ("driver_opts: {type: none, o: bind, device: /x}", True),
        ("driver_opts: {o: size=1G}", True),
        ("driver: lvm", True),
        ("driver: rclone, labels: {io.synod.pinned: 'false'}", False),
        ("driver_opts: {type: nfs, o: addr=nas, device: ':/x'}", False),
        ("driver_opts: {type: tmpfs, device: tmpfs}", False),
    ],
)
def test_a_volume_is_pinned_unless_every_machine_is_known_to_reach_it(volume: str, is_pinned: bool):
    found = made(f"volumes: {{data: {{{volume}}}}}", web="volumes: ['data:/a:ro'], scale: 2")
    assert [it.name for it in pinned_volumes(definition(found))] == ["shop_data"] * is_pinned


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
        ("volumes_from: [db]", "volumes: [/a], scale: 2", "several replicas would lose /a"),
        ("volumes: [/a], deploy: {mode: global}, restart: always", "", "named volume there"),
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
        *(
            (f"deploy: {{placement: {{{keys}}}}}", "", f"web.deploy.placement.*{error}")
            for keys, error in [
                ("constraints: [node.role == manager]", "node.role.* is not supported"),
                ("constraints: [engine.labels.a == b]", "is not supported"),
                ("constraints: [node.labels.a = b]", "expected KEY == VALUE"),
                ("""constraints: ["node.labels.a == b' or c"]""", "expected KEY == VALUE"),
                ("constraints: [node.id != 3f2a77b0]", "whole id"),
                ("preferences: [{spread: node.role}]", "spread"),
                ("max_replicas_per_node: 2", "only 1"),
            ]
        ),
        ("network_mode: 'service:db', deploy: {placement: {max_replicas_per_node: 1}}", "", "set it in db"),
        ("post_start: [{command: []}]", "", "post_start.*command"),
        ("pre_stop: [{command: a, working_dir: b}]", "", "absolute working directory"),
        ("volumes_from: [db]", "", "an image's VOLUME is not shared"),
        ("deploy: {mode: global-job}", "", "global-job is not supported"),
        ("deploy: {mode: global}, restart: 'no'", "", "web.restart: not supported"),
        ("deploy: {restart_policy: {max_attempts: 3}}", "", "needs the condition on-failure"),
        ("deploy: {update_config: {failure_action: rollback, monitor: 1m}}", "", "monitor: not supported"),
        ("gpus: [{device_ids: ['1']}]", "", "device_ids: not supported"),
        ("gpus: [{capabilities: [video]}]", "", "NVIDIA_DRIVER_CAPABILITIES"),
        ("isolation: hyperv", "", "isolation: expected default"),
        ("volumes: [{type: bind, source: /a, target: /a, bind: {recursive: readonly}}]", "", "recursive"),
        ("networks: {default: {ipv4_address: 10.5.0.2}}", "", "ipv4_address: not supported"),
        *(
            (f"{key}: {value}", "", f"web.{key}: not supported")
            for key, value in {
                "blkio_config": "{weight: 10}",
                "storage_opt": "{size: 1G}",
                "cgroup_parent": "a",
                "oom_kill_disable": "true",
                "external_links": "[a]",
                "mac_address": "'02:00:00:00:00:01'",
            }.items()
        ),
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


@pytest.mark.parametrize(
    "keys",
    [
        "ipam: {config: [{subnet: 10.5.0.0/24}]}",
        "ipam: {driver: other}",
        "driver: macvlan",
        "driver_opts: {encrypted: 'true'}",
        "enable_ipv6: true",
        "enable_ipv4: false",
    ],
)
def test_a_network_that_would_be_another_is_refused(keys: str):
    with pytest.raises(Unfit, match=rf"networks\.default\.{keys.partition(':')[0]}"):
        made(f"networks: {{default: {{{keys}}}}}", web="")


def test_a_pull_policy_with_an_interval_checks_at_every_apply():
    assert member(made(web="pull_policy: daily")).pulls


def test_a_proxy_stays_with_the_services_that_it_finds_at_its_engine():
    translated = made(
        proxy="volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro']",
        web="labels: [traefik.enable=true]",
        hidden="labels: [traefik.enable=false]",
    )
    pins = [pinned_volumes(definition(translated, name)) for name in ("proxy", "web", "hidden")]
    assert pins[0] and [it.name for it in pins[0]] == [it.name for it in pins[1]] and not pins[2]


def test_what_is_ignored_is_named_with_its_effect():
    found = made("networks: {back: {labels: [a=b]}}", web="networks: [back], cpu_count: 2")
    assert set(found.notes) == {
        "networks.back.labels: ignored: the network does not get them",
        "services.web.cpu_count: ignored: it is for Windows containers",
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
            translate(given, read_secret=read_secret)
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
    assert kept == {"db", "bound", "many"}
    _own, paths, engine, stay, _memory = found.notes
    assert paths.endswith("an empty directory: /srv/shop/conf, /srv/shop/data, /srv/shop/logs")
    assert engine.startswith("services.proxy.volumes: ") and "container_name" in engine
    assert stay.endswith("shop_host-paths-e3b0c442: bound, db, many")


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
