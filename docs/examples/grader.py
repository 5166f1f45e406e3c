"""Grade Python programs that should add two numbers: ``python grader.py FILE…``."""

import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

CASES = {"1 2": "3", "-5 5": "0"}
LIMITS = ["--cpu", "1024", "--memory", "64", "--limit", "timeout=5", "--limit", "output=4096"]


def synod(*words):
    done = subprocess.run(["synod", *words], capture_output=True, text=True, errors="replace")
    if done.returncode and not done.stdout:
        sys.exit(done.stderr)
    return done.stdout


def grade(path):
    for given, expected in CASES.items():
        # The expected output stays here: all that is in the sandbox is the program's to read.
        script = 'echo "$1" | python3 -c "$2" 2>/dev/null'  # a log has stderr too, which is no answer
        command = ["sh", "-c", script, "sh", given, Path(path).read_text()]
        run = synod("run", "--sandbox", *LIMITS, "--wait-for-capacity", "--wait", "--json", "--", *command)
        [task] = json.loads(run)["tasks"]
        if (code := task.get("exit_code")) != 0:
            why = task["reason"] if code in (None, 137) else f"exit code {code}"  # 137: killed at a limit
            return f"{path}: failed on {given!r}: {why}"
        if synod("logs", task["task"]).strip() != expected:
            return f"{path}: wrong answer for {given!r}"
    return f"{path}: passed"


with ThreadPoolExecutor(4) as pool:
    print(*pool.map(grade, sys.argv[1:]), sep="\n")
