"""Snakemake and miniwdl submit their tasks as jobs, and PyTorch trains as a gang that loses a machine."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
from io import BytesIO
from pathlib import Path

import pytest

from cluster.kinds import Kind
from journal.offers import prefix_range
from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.agent.directories.driven import CLUSTER, connected, machines
from tests.conformance.clients import program
from tests.conformance.local import Shell
from tests.conformance.test_terraform import key_of
from tests.dockerd import dockerd, image_tar
from tests.support.waiting import until

SNAKEFILE = """
rule total:
    input: expand("{n}.square", n=[1, 2, 3])
    output: "total"
    shell: "cat {input} | xargs > {output}"

rule square:
    output: "{n}.square"
    shell: "echo $(({wildcards.n} * {wildcards.n})) > {output}"
"""
WDL = """
version 1.1
workflow squares {
    scatter (n in [1, 2, 3]) { call square { input: n } }
    call total { input: parts = square.part }
    output { String all = total.all }
}
task square {
    input { Int n }
    command <<< echo $((~{n} * ~{n})) > part >>>
    output { File part = "part" }
    runtime { docker: "bash:1" }
}
task total {
    input { Array[File] parts }
    command <<< cat ~{sep(" ", parts)} | xargs >>>
    output { String all = read_string(stdout()) }
    runtime { docker: "bash:1" }
}
"""


@pytest.mark.client("snakemake")
@pytest.mark.timeout(600)
def test_snakemakes_generic_cluster_executor(tmp_path):
    (project := tmp_path / "project").mkdir()
    (project / "Snakefile").write_text(SNAKEFILE)
    shell, synod = Shell(tmp_path, "snakemake"), f"{sys.executable} -m synod"
    with shell.cluster():
        shell.run(
            *("env", "-C", str(project), "snakemake", "--jobs", "3", "--executor", "cluster-generic"),
            *("--cluster-generic-submit-cmd", f"{synod} job run --id --name {{rule}}"),
            *("--cluster-generic-cancel-cmd", f"{synod} job cancel"),
        )
        jobs = json.loads(shell.synod("job", "list", "--json"))["jobs"]
    assert (project / "total").read_text() == "1 4 9\n"
    assert [job["name"] for job in jobs] == ["square"] * 3 + ["total"]


def with_bash(image: bytes) -> bytes:
    """Add this machine's Bash, which miniwdl starts every task in."""
    linked = subprocess.run(["ldd", "/bin/bash"], capture_output=True, text=True, check=True).stdout
    with tarfile.open(fileobj=(file := BytesIO(image)), mode="a", dereference=True) as tar:
        for path in ("/bin/bash", *re.findall(r"/\S+", linked)):
            tar.add(path)
    return file.getvalue()


@pytest.mark.client("miniwdl")
@pytest.mark.timeout(600)
def test_miniwdl_runs_a_workflow_through_batch_with_a_tenants_key(tmp_path):
    (shared := tmp_path / "shared").mkdir()
    (tmp_path / "squares.wdl").write_text(WDL)
    settings = {
        "MINIWDL__SCHEDULER__CONTAINER_BACKEND": "aws_batch_job",
        "MINIWDL__FILE_IO__ROOT": str(shared),
        "MINIWDL__AWS__FS": "lab-files",
        "MINIWDL__AWS__TASK_QUEUE": "default",
    }
    options = ("--pull", "prefer-cached", "--volume", f"lab-files={shared}")
    LocalCluster.create(tmp_path / "cluster", nodes=1, tls="require", agent_args=options)
    operator = Shell(tmp_path, "miniwdl")
    up = "--agents 2 --schedulers 1 --api-port 8400 --timeout 120 --runtime docker --docker-socket"
    with dockerd() as engine, operator.cluster(*up.split(), str(engine.socket)):
        engine.call(lambda api: api.import_image(with_bash(image_tar()), "bash", "1"))
        operator.synod("quota", "set", "lab")
        operator.synod("unenforced", "accept", "mount-security")
        key = key_of(tmp_path / "cluster", "lab-ci", "--team", "lab")
        member = Shell(tmp_path, "miniwdl", **key, **settings)
        result = json.loads(member.run("miniwdl", "run", "squares.wdl", "--dir", str(shared)))
        jobs = json.loads(operator.synod("job", "list", "--json"))["jobs"]
    assert result["outputs"] == {"squares.all": "1 4 9"}
    assert [job["team"] for job in jobs] == ["lab"] * 4


@pytest.mark.client("pytorch-cpu")
@pytest.mark.timeout(600)
def test_a_gang_of_pytorch_loses_its_leaders_machine_and_resumes(tmp_path):
    shutil.copy(Path(__file__).with_name("train.py"), tmp_path)
    step = {
        "command": [str(program("python", "pytorch-cpu")), "train.py"],
        "environment": {"PORT": str(free_ports(1)[0]), "GLOO_SOCKET_IFNAME": "lo"},
        "constraints": ["distinctInstance"],
        "gang": True,
        "count": 2,
        "grace": 0,
        "checkpoint_every": 1,
        "stop_timeout": 1,
    }
    (tmp_path / "train.json").write_text(json.dumps({"files": ["train.py"], "tasks": {"train": step}}))
    with machines(dict.fromkeys((1, 2, 3), ()), {}, schedulers=1) as cluster, connected(cluster) as journal:
        shell = Shell(tmp_path, "pytorch-cpu", SYNOD_DIR=str(cluster.folder))
        shell.synod("job", "run", "train.json")
        (tmp_path / "train.py").unlink()
        [(key, _)] = until(lambda: journal.scan(*prefix_range(Kind.CHECKPOINT.key(CLUSTER))).items)
        [lost] = (agent for agent in (1, 2, 3) if cluster.instance_of(agent) in key.decode())
        tasks = cluster.tasks_of(lost)
        cluster.kill_agent(lost)
        for task in tasks:
            os.kill(task.pid, signal.SIGKILL)
        shell.synod("job", "wait", "train")
        log = shell.synod("job", "logs", "train", "--attempt", "2")
    assert log.count("from step 100") == log.count("y = 3.0 x + 1.0") == 2
