"""A tenant runs the README's job from a laptop, on three machines that share no file. One is lost midway."""

import re

import pytest

from tests.support.waiting import until
from tests.synod.machine.test_machines import ROOT

pytestmark = [pytest.mark.system, pytest.mark.timeout(3600)]

FILES = {
    "nightly.yaml": re.search(r"```yaml\n(tasks:\n  fetch:.*?)```", (ROOT / "README.md").read_text(), re.S)[
        1
    ],
    "fetch.sh": '#!/bin/sh\ncp data/factor "$SYNOD_OUTPUT"\n',
    "crunch.sh": """#!/bin/sh -e
[ $(id -u) != 0 ]
while [ $1 -ge 100 ] && [ ! -e /run/go-on ]; do sleep 1; done
echo $(($1 * $(cat "$SYNOD_INPUTS/fetch/factor"))) $(hostname) > "$SYNOD_OUTPUT/n"
""",
    "report.py": """import os, pathlib
parts = [path.read_text().split() for path in pathlib.Path(os.environ["SYNOD_INPUTS"]).glob("crunch/*/n")]
pathlib.Path(os.environ["SYNOD_OUTPUT"], "sum").write_text(f"{len(parts)} {sum(int(it[0]) for it in parts)}")
""",
    "data/factor": "3",
}


def test_the_right_result_is_fetched(site):
    (m1, m2, m3), laptop = site.machines, site.laptop
    site.make_cluster()
    m2.ok("synod quota set lab")
    laptop.sign_in(m2, "ann --team lab")
    laptop.ok("mkdir -p /var/lib/project/data")
    for name, text in FILES.items():
        laptop.ok(f"cat > /var/lib/project/{name} && chmod +x /var/lib/project/{name}", text)

    def job(words):
        return laptop.run(f". /run/key; cd /var/lib/project; synod job {words}")

    def running():
        attempts = job("attempts nightly crunch --json").json["attempts"]
        return {it["instance"] for it in attempts if it["state"] == "RUNNING" and it["index"] >= 100}

    assert (sent := job("run nightly.yaml")).code == 0, sent
    until(lambda: len(running()) == 3, "the second half on all machines")
    m1.close()
    for host in (m2, m3):
        host.ok("touch /run/go-on")
    assert (ended := job("wait nightly")).code == 0, ended
    assert (fetched := job("fetch nightly report --to /run/first")).code == 0, (fetched, job("show nightly"))
    assert laptop.ok("cat /run/first/report/sum").out == f"200 {3 * sum(range(200))}"
