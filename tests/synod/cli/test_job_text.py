"""What ``synod job`` prints of the API's rows."""

from synod.api.console import job_rows
from synod.cli import job_text
from tests.support.schedulers.jobs import C, World


def test_progress_and_show_name_an_agent_that_is_unreachable(capsys):
    world = World(1)
    world.submit("j", world.step("a"))
    world.run()

    def described():
        view = world.state.job(C, "j")
        steps, running = job_rows.step_rows(world.state, view, []), job_rows.running_rows(world.state, view)
        return {**job_rows.job_row(view), "steps": steps, "running": running, "failures": []}

    with job_text.Progress(is_quiet=False) as progress:
        progress.update(described())
        world.disconnect("m0")
        progress.update(described())
    said = "the agent of instance m0 is unreachable"
    assert capsys.readouterr().err.splitlines() == ["a: 1 running", f"a: 1 running; {said}"]
    job_text.show(described())
    shown = capsys.readouterr().out
    assert said in shown and "its agent is unreachable" in shown
