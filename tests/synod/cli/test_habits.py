"""What somebody who knows Docker types."""

import pytest


@pytest.mark.parametrize(
    ("line", "hint"),
    [
        ("service create --name web nginx", "create NAME --image IMAGE"),
        ("service create web nginx", "create NAME --image IMAGE"),
        ("service create web --image nginx --limit-cpu 0.5", "512 is half a core"),
        ("service update web --publish-add 80:80", "synod expose"),
        ("service scale web=3", "scale NAME COUNT"),
        ("service logs web", "synod logs --service"),
        ("run --rm -it alpine", "Leave it out"),
        ("run --cpu 0.5 true", "512 is half a core"),
        ("run --image alpine -i ls -l", "put -- before COMMAND"),
    ],
)
def test_the_error_says_what_to_write_instead(synod, line, hint):
    done = synod(*line.split())
    assert done.code == 64 and hint in done.err.splitlines()[-1], done


@pytest.mark.parametrize(("theirs", "ours"), [("ls", "list"), ("inspect", "show"), ("remove", "rm")])
def test_dockers_subcommands_work(synod, theirs, ours):
    assert (
        synod("service", theirs, "-h").out.replace(f"service {theirs} [", f"service {ours} [")
        == synod("service", ours, "-h").out
    )
