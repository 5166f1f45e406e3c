"""Built images go to and from an agent of the third release, which knows only whole ones."""

import json
import subprocess
import sys

import pytest

from tests.dockerd import IMAGE, dockerd
from tests.support.waiting import until
from tests.synod.cli.conftest import synod
from tests.synod.cli.test_build import built
from tests.volumes.world import Site, local_cluster

pytestmark = pytest.mark.system

__all__ = ["synod"]


def test_an_image_goes_whole_to_an_older_agent_and_from_it(third, synod, tmp_path, monkeypatch):
    (tmp_path / "Dockerfile").write_text(f"FROM {IMAGE}\nCMD sleep 3600")
    web = {"build": ".", "network_mode": "none", "stop_grace_period": "1s"}
    (tmp_path / "compose.yaml").write_text(json.dumps({"name": "shop", "services": {"web": web}}))
    with (
        dockerd(bridge="none") as builder,
        dockerd(bridge="none") as older,
        local_cluster(tmp_path / "c", [], "off") as cluster,
    ):
        monkeypatch.setenv("SYNOD_DIR", str(cluster.folder))
        monkeypatch.setenv("DOCKER_HOST", f"unix://{builder.socket}")
        monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path / "docker"))
        site = Site(cluster, synod)
        site.ecs.create_cluster()
        command = [sys.executable, "-m", "synod", "agent", "--endpoints", *cluster.endpoints]
        command += ["--dir", tmp_path / "old", "--runtime", "docker", "--docker-socket", older.socket]
        with subprocess.Popen(command, cwd=third.source()) as old:
            try:
                [arn] = until(lambda: site.ecs.list_container_instances()["containerInstanceArns"])
                assert "in one piece" in site.must("apply", str(tmp_path / "compose.yaml"), "--wait").err
                [image] = built(older)

                builder.call(lambda api: api.remove_image(image))
                cluster.start_agent(1, docker_socket=str(builder.socket))
                site.must("instance", "drain", arn.rpartition("/")[2], "--wait")
                site.until_steady("shop-web")
                assert (
                    built(builder) == {image} and "image.fetching_whole" in cluster.log("agent-1").read_text()
                )
            finally:
                old.kill()
