"""A flow; as a program, it deploys it to the work pool, runs it, and prints how the run ended."""

from pathlib import Path

from prefect import flow
from prefect.deployments import run_deployment


@flow
def greet(into: str):
    Path(into).write_text("hello")


if __name__ == "__main__":
    greet.from_source(str(Path.cwd()), "prefect_flow.py:greet").deploy("on-ecs", work_pool_name="ecs")
    run = run_deployment("greet/on-ecs", parameters={"into": str(Path("greeting").resolve())}, timeout=150)
    print(run.state.name, run.state.message)
