"""Which of the files beside a job's file go with it."""

import os
import random
import subprocess

import pytest

from agent.store.manifest import StoreError
from synod.jobs import files
from synod.jobs.files import Choice, TooMany
from tests.harness.sets import in_ci


def make(top, **contents):
    """A name has ``__`` for a slash, and ``dot_`` for a dot."""
    for name, content in contents.items():
        path = top / name.replace("__", "/").replace("dot_", ".")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)


def chosen(top, *patterns, notes=None):
    choice = Choice(str(top), ([] if notes is None else notes).append)
    for pattern in patterns:
        choice.add_named(pattern)
    if not patterns:
        choice.add_default()
    return " ".join(os.fsdecode(it.path) for it in choice.manifest().entries if it.content)


@pytest.mark.parametrize("saved", [bytes, lambda text: b"\xef\xbb\xbf" + text.replace(b"\n", b"\r\n")])
def test_what_stays_behind_by_default(tmp_path, saved):
    make(tmp_path, dot_git__HEAD=b"", dot_gitignore=saved(b"*.log\nbuild/\n"))
    make(
        top := tmp_path / "etl",
        dot_synodignore=saved(b"raw\n!keep.log\n!.config\n"),
        **dict.fromkeys(("run", "adot_log", "keepdot_log", "build__a", "raw__a", "lib__code"), b""),
        **dict.fromkeys(("dot_env", "dot_config", "env__pyvenvdot_cfg", "env__bin"), b""),
        **dict.fromkeys(("c__clusterdot_json", "c__clusterdot_lock"), b""),
    )
    assert chosen(top) == ".config keep.log lib/code run"


def test_a_list_chooses_exactly(tmp_path):
    make(tmp_path, dot_gitignore=b"*", dot_env=b"", a__dot_b=b"", cdot_py=b"", d__edot_py=b"", d__f=b"")
    assert chosen(tmp_path, ".env", "a", "**/*.py") == ".env a/.b c.py d/e.py"
    with pytest.raises(StoreError, match="matches 'x'"):
        chosen(tmp_path, "x")


@pytest.mark.parametrize("patterns", [(), (".",)])
def test_a_link_out_of_the_directory_is_not_followed(tmp_path, patterns):
    make(tmp_path, job__a=b"", other__secret=b"")
    (tmp_path / "job/out").symlink_to("../other")
    (tmp_path / "job/in").symlink_to(tmp_path / "job/a")
    os.mkfifo(tmp_path / "job/pipe")
    assert chosen(tmp_path / "job", *patterns, notes=(notes := [])) == "a in"
    assert notes == ["'out' is a link out of the directory; it stays behind"]


def test_only_the_default_has_the_small_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(files, "DEFAULT_ENTRIES_MAX", 1)
    make(tmp_path, a=b"", b=b"")
    with pytest.raises(TooMany):
        chosen(tmp_path)
    assert chosen(tmp_path, ".") == "a b"


def test_a_named_link_brings_its_target_or_is_refused(tmp_path):
    make(tmp_path, job__v3__model=b"", job__v3__other=b"", secret=b"")
    for name, target in (("current", "v3"), ("out", ".."), ("loop", "loop")):
        (tmp_path / "job" / name).symlink_to(target)
    assert chosen(tmp_path / "job", "current/model") == "current v3/model"
    for pattern in ("out/secret", "loop"):
        with pytest.raises(StoreError, match="link out of the directory"):
            chosen(tmp_path / "job", pattern)


def test_asking_for_a_directory_does_not_ask_for_the_secrets_in_it(tmp_path):
    make(tmp_path, dot_gitignore=b"data/\n*.pem", dot_synodignore=b"!data/", me__identitydot_pem=b"")
    make(tmp_path / "data", dot_env=b"", kdot_pem=b"", sealingdot_keys=b"", rows=b"", data__more=b"")
    assert chosen(tmp_path) == "data/data/more data/rows"


@pytest.mark.parametrize("pattern", [b"runs/", b"runs/**", b"runs/*", b"*"])
def test_a_job_in_an_ignored_directory_keeps_the_other_rules(tmp_path, pattern):
    make(
        tmp_path,
        dot_git__HEAD=b"",
        dot_gitignore=pattern + b"\n*.pem",
        runs__1__kdot_pem=b"",
        runs__1__run=b"",
    )
    assert chosen(tmp_path / "runs/1") == "run"


def test_the_clones_excludes_count_and_a_line_that_git_passes_over_does_not(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    make(
        tmp_path, git__ignore=b"*.swp", p__dot_git__info__exclude=b"local", p__dot_gitignore=b"# \xe9\nb\\\nc"
    )
    make(tmp_path / "p", **dict.fromkeys(("adot_swp", "b", "c", "local", "dot_env", "d__local"), b""))
    (choice := Choice(str(tmp_path / "p"), pytest.fail)).add_default()
    assert sorted(choice.paths) == ["b", "d"]
    assert sorted(choice.left_out) == [".env", "a.swp", "c", "d/local", "local"]


@pytest.mark.system
@pytest.mark.parametrize("seed", in_ci(15, range(400)))
def test_the_choice_is_that_of_git(tmp_path, seed):
    rng, names = random.Random(seed), ("a", "b.log", "lib", "log", "x y")
    patterns = ("log*", "*.log", "/a", "lib/", "lib/a", "**/log", "lib/*", "a/**", "x y", "b\\", "[", "*")
    patterns += ("*/", "**/", "**", "lib/**/", "lib/**/a", "l?[bg]", "a/*/", "log ", "[[:lower:]]")

    def git(*words, directory=tmp_path):
        return subprocess.check_output(["git", "-C", directory, *words], text=True).split("\0")[:-1]

    def rules():
        return "".join(f"{'!' * (rng.random() < 0.3)}{pattern}\n" for pattern in rng.sample(patterns, 2))

    git("init", "-q")
    paths = {tmp_path.joinpath(*rng.choices(names, k=rng.randint(2, 4))) for _ in range(40)}
    files = sorted(paths - {parent for path in paths for parent in path.parents})
    for file in files:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("x")
    for file in (".gitignore", ".git/info/exclude", rng.choice(files).with_name(".gitignore")):
        (tmp_path / file).write_text(rules())
    git("add", "-f", *rng.sample(files, 8))
    listed = git("ls-files", "-z", "--cached", "--others", "--exclude-standard")
    (choice := Choice(str(tmp_path), pytest.fail)).add_default()
    sent = {path for path in choice.paths if (tmp_path / path).is_file()}
    assert sent == {path for path in listed if ".gitignore" not in path}
