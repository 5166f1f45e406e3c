"""A Compose file's secrets and placement, from the file to the journal, behind the API's gate."""

import json

import pytest
import trio

from cluster import keys
from cluster.containers.runtimes import RUNTIME_LABEL
from cluster.deployments.exposed_secrets import unsafe_projects
from cluster.fit.demands import OPTIONS
from cluster.records.container_options import OPTIONS_LABEL, ContainerOptions
from cluster.records.container_options import File as Copied
from cluster.records.preparations import PREPARES
from cluster.status.unenforced import unkept_volumes
from journal.client import Journal
from journal.offers import prefix_range
from journal.security.vault import Vault
from schedulers.service import preparing
from synod.apply import secrets
from synod.compose.files import project_of
from synod.compose.load import File, Source, load
from synod.compose.translate.placement import DISTINCT
from tests.support.api.project_site import SETTLED_S, site
from tests.support.api.projects import member
from tests.support.api.tenants import Refused

pytestmark = pytest.mark.slow

NAME = "shop/compose/default/password"
FILE = """
services:
  db: {image: x, command: [x], network_mode: none, restart: always, %s}
secrets:
  password: {environment: PASSWORD}
"""


@pytest.fixture(autouse=True)
def vault(tmp_path, monkeypatch):
    vault = Vault.make(tmp_path / "identity")

    async def seal(_journal, name, data, **_):
        return vault.seal(name, data)

    async def unseal(_journal, name, sealed, **_):
        return vault.open(name, sealed)

    monkeypatch.setattr(Journal, "seal", seal)
    monkeypatch.setattr(Journal, "open_sealed", unseal)
    monkeypatch.setattr(preparing, "_needs_preparing", lambda *_: False)  # these agents have no features


async def start(it, name="d", **attributes):
    await it.start(name, **{OPTIONS.attribute: "", PREPARES: "", **attributes})
    await trio.sleep(SETTLED_S)


async def apply(it, value="", *, keys="secrets: [password]", by="admin", name="shop", settle=True, **more):
    """Return the action for each kind of thing that changed."""
    files = [File("compose.yaml", (FILE % keys).encode())]
    spec = project_of(files, load(files, Source("/shop", {"PASSWORD": value}, name=name))).spec.to_map()
    del spec["members"][0]["definition"]["containerDefinitions"][0]["dockerLabels"][RUNTIME_LABEL]
    it.said = await it.command(by, "ApplyProject", spec=json.dumps(spec), **more)
    await trio.sleep(SETTLED_S if settle else 0)
    return {step["kind"]: step["action"] for step in it.said["steps"] if step["action"] != "keep"}


def given(it):
    """Return the secrets that the agent has fetched for the running task."""
    [task] = it.running("shop-db")
    return list(it.agents[task.instance.removeprefix("i-")].agent._given[task.id].texts.values())


async def stored(it, prefix=b""):
    return [record.value for _, record in (await it.shared.here.journal.scan(*prefix_range(prefix))).items]


async def test_a_value_is_encrypted_and_belongs_to_its_release(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await start(it)
        planned = await apply(it, "first-value", dry_run=True)
        assert not await stored(it, keys.NAMED_SECRETS)
        assert await apply(it, "first-value") == planned and planned["secret"] == "create"
        assert given(it) == ["first-value"]
        assert await apply(it, "first-value") == {}

        changed = await apply(it, "second-value")
        assert changed == {"secret": "update", "task definition": "register", "service": "update"}
        assert given(it) == ["second-value"]
        assert "-value" not in json.dumps(it.said)
        assert not [value for value in await stored(it) if b"-value" in value or b"LXZhbHVl" in value]

        await it.command("admin", "RollBackProject", name="shop")
        await trio.sleep(SETTLED_S)
        assert given(it) == ["first-value"]
        assert await apply(it, "first-value") == {}

        await it.command("admin", "DeleteProject", name="shop")
        assert not await stored(it, keys.NAMED_SECRETS)
        assert not await stored(it, keys.sealed_values(keys.secret(NAME)))


async def test_applying_needs_the_permissions_for_the_secret(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await apply(it, "a", settle=False)
        with pytest.raises(Refused, match="secretsmanager:"):
            await apply(it, "b", by="maker")
        with pytest.raises(Refused, match="GetSecretValue"):  # or it could try out guesses
            await apply(it, "a", by="looker", dry_run=True)
        assert (await apply(it, "a", by="data", name="data", settle=False))["secret"] == "create"
        with pytest.raises(Refused, match="GetSecretValue"):
            await it.aws("zebra", "secretsmanager:GetSecretValue", SecretId="data/compose/default/password")

        policy = {
            "Effect": "Deny",
            "Principal": "*",
            "Action": "secretsmanager:PutSecretValue",
            "Resource": "*",
        }
        document = json.dumps({"Version": "2012-10-17", "Statement": [policy]})
        await it.aws("admin", "secretsmanager:PutResourcePolicy", SecretId=NAME, ResourcePolicy=document)
        with pytest.raises(Refused, match="PutSecretValue"):
            await apply(it, "b")

        await it.aws("admin", "secretsmanager:CreateSecret", Name=f"own{NAME[4:]}", SecretString="mine")
        with pytest.raises(Refused, match="exists, and is not the project's"):
            await apply(it, "a", name="own")


async def test_values_stay_as_long_as_a_release_refers_to_them(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr(secrets, "VERSIONS_MAX", 3)
    monkeypatch.setattr("synod.apply.history.RELEASES_MAX", 1)
    async with site(tmp_path) as it:
        await start(it)
        await apply(it, "works")
        unplaced = "secrets: [password], mem_reservation: 900g"
        for number in range(5):
            await apply(it, f"never-runs-{number}", keys=unplaced)
        assert len(await stored(it, keys.sealed_values(keys.secret(NAME)))) < 6
        await it.command("admin", "RollBackProject", name="shop")
        await trio.sleep(SETTLED_S)
        assert given(it) == ["works"]

        await apply(it, keys="user: a")
        assert await stored(it, keys.NAMED_SECRETS)
        for user in "bcd":
            await apply(it, keys=f"user: {user}")
        assert not await stored(it, keys.NAMED_SECRETS)


async def test_status_names_an_anonymous_volume_that_is_not_kept(tmp_path, autojump_clock):
    new = member("db")

    def old(project):
        made = new(project)
        made["definition"]["volumes"] = [{"name": "db--data", "host": {}}]
        return made

    async with site(tmp_path) as it:
        await start(it)
        await it.apply(old)
        [warning] = unkept_volumes(it.shared.state)
        assert "default/shop-db" in warning
        await it.apply(new)
        assert not unkept_volumes(it.shared.state)


async def test_what_an_earlier_release_stored_is_converted(tmp_path, autojump_clock, monkeypatch):
    options = ContainerOptions(files=(Copied(path="/run/secrets/password", content="old-value"),))
    old = member("db", dockerLabels={OPTIONS_LABEL: options.label()})
    async with site(tmp_path) as it:
        await start(it)
        with monkeypatch.context() as earlier:
            earlier.setattr(secrets, "is_exposed", lambda _file: False)
            await it.apply(old)
        [warning] = unsafe_projects(it.shared.state)
        assert "default/shop" in warning and it.running("shop-db")

        await apply(it, "new-value")
        assert any("change their values" in note for note in it.said["notes"])
        assert given(it) == ["new-value"] and not [*unsafe_projects(it.shared.state)]

        await it.command("admin", "RollBackProject", name="shop")
        await trio.sleep(SETTLED_S)
        assert given(it) == ["old-value"] and not [*unsafe_projects(it.shared.state)]


async def test_a_constraint_moves_a_service_or_is_refused(tmp_path, autojump_clock):
    on = "deploy: {placement: {constraints: [node.labels.disk == %s]}}"
    async with site(tmp_path) as it:
        await apply(it, keys="")
        assert [task.instance for task in it.running()] == ["i-c"]
        with pytest.raises(Refused, match=r"no machine takes service shop-db.*no disk"):
            await apply(it, keys=on % "encrypted")
        await start(it, disk="encrypted")
        await apply(it, keys=on % "encrypted")
        assert [task.instance for task in it.running()] == ["i-d"]


async def test_one_replica_a_node_also_separates_the_running_ones(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await apply(it, keys="deploy: {replicas: 2}")
        await start(it)
        await apply(it, keys="deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}")
        await trio.sleep(SETTLED_S)
        assert sorted(task.instance for task in it.running()) == ["i-c", "i-d"]


async def test_a_file_must_choose_among_the_machines_that_have_its_host_path(tmp_path, autojump_clock):
    async with site(tmp_path) as it:
        await start(it, disk="full")
        await it.apply(member("db", writes=["/srv"], count=2, more={"placementConstraints": [DISTINCT]}))
        with pytest.raises(
            Refused, match="on instance i-c, i-d, and their services could start on a machine"
        ):
            await apply(it, keys="volumes: [/srv:/srv]")
        chosen = "volumes: [/srv:/srv], deploy: {placement: {constraints: [node.labels.disk == full]}}"
        assert await apply(it, keys=chosen, dry_run=True)
