"""The fetcher in both runtimes: what it brings, and that it has no more rights than its task."""

import gzip
import io
import lzma
import os
import shutil
import tarfile
import zipfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from agent.decide.model import Phase
from agent.docker.fetch import Fetchers
from agent.host.cgroups import Cgroups
from agent.mesos import fetching
from agent.mesos.fetcher import shown
from agent.mesos.unpack import Unfetchable, Writer
from cluster.records import KeyValue, NetworkMode
from cluster.records.definitions import Download
from tests.harness.sets import long
from tests.support.agent.downloads import Server, happened, serving
from tests.support.agent.mesos import RUNTIMES, site
from tests.support.private_ca import private_server

pytestmark = pytest.mark.system


HOST = NetworkMode.HOST
both = pytest.mark.parametrize("runtime", RUNTIMES)


def entry(name: str, kind: bytes = tarfile.REGTYPE, to: str = "", mode: int = 0o644) -> tarfile.TarInfo:
    made = tarfile.TarInfo(name)
    made.type, made.linkname, made.mode, made.size = kind, to, mode, 4 * (kind == tarfile.REGTYPE)
    return made


def tar(*entries: tarfile.TarInfo, packing: str = "") -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode=f"w:{packing}") as archive:
        for each in entries:
            archive.addfile(each, io.BytesIO(b"tar\n"))
    return packed.getvalue()


def zipped(name: str) -> bytes:
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr(name, "zip\n")
    return packed.getvalue()


FILES = {
    "/a.tgz": tar(entry("./a/gz"), packing="gz"),
    "/a.tar.bz2": tar(entry("a/bz2"), packing="bz2"),
    "/a.txz": tar(entry("a/xz"), packing="xz"),
    "/a.zip": zipped("a/zip"),
    "/one%20word.gz": gzip.compress(b"word\n"),
    "/run.zip": b"#!/bin/sh\necho ran\n",
}


@pytest.fixture(scope="module", autouse=True)
def _one_kit(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Building it compiles over a hundred modules. So an agent in a new directory gets the first one's."""
    kept, command, build = tmp_path_factory.mktemp("kit") / "kit", [], Fetchers._build

    async def copy_or_build(self: Fetchers) -> list[str]:
        if not command:
            command.extend(await build(self))
            shutil.copytree(self._kit, kept)
        elif self._kit.exists():
            return await build(self)
        else:
            shutil.copytree(kept, self._kit)
        return command

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Fetchers, "_build", copy_or_build)
        yield


@pytest.fixture
def server() -> Iterator[Server]:
    with serving(FILES) as made:
        yield made


@both
async def test_files_are_fetched_in_order_as_the_task(
    request: pytest.FixtureRequest, runtime: str, server: Server
) -> None:
    async with site(request, runtime) as here:
        local = here.task(
            "cd $MESOS_SANDBOX; cat a/* 'one word' b/kept.tgz.n; ./run.zip; stat -c %u a/gz; id -u",
            *(
                Download(uri=f"{server.url}/{name}")
                for name in ("a.tgz?v=1", "a.tar.bz2", "a.txz", "one word.gz")
            ),
            Download(uri=f"{server.url}/moved".replace("//", "//me:p%40ss@"), output_file="b/moved.zip"),
            Download(uri=f"{server.url}/run.zip", executable=True),
            Download(uri=f"{server.url}/run.zip", extract=False, output_file="b/kept.tgz"),
            Download(uri="file:///etc/passwd", output_file="b/kept.tgz.n"),
            Download(uri=f"{server.url}/run.zip", output_file="b/kept.tgz.n"),
            mode=HOST,
            user="nobody",
        )
        *lines, owner, user = await here.output(local)
        assert lines == ["tar", "tar", "tar", "zip", "word", "#!/bin/sh", "echo ran", "ran"]
        assert owner == user != "0"
        assert ("/moved", "Basic bWU6cEBzcw==") in server.heard and ("/a.zip", None) in server.heard


@both
async def test_it_reads_only_what_its_task_can(request: pytest.FixtureRequest, runtime: str) -> None:
    async with site(request, runtime) as here:
        secret = here.folder / "key"
        secret.write_text("secret")
        secret.chmod(0o600)
        local = here.task("true", Download(uri=str(secret)), confined=True)
        state = await here.run(local)
        why = "Permission denied" if runtime == "process" else "No such file or directory"
        assert state.reason == f"ResourceInitializationError: failed to fetch {secret}: {why}"
        assert state.failed_to_start and not (here.sandbox(local) / "key").exists()


async def test_a_container_without_a_network_fetches_nothing(
    request: pytest.FixtureRequest, server: Server
) -> None:
    async with site(request, "docker") as here:
        state = await here.run(here.task("true", Download(uri=f"{server.url}/a.zip"), mode=NetworkMode.NONE))
        assert str(state.reason).startswith("ResourceInitializationError") and not server.heard


@pytest.mark.parametrize("runtime", ["process", long("docker")])
async def test_https_needs_a_certificate_that_the_task_trusts(
    request: pytest.FixtureRequest,
    runtime: str,
    tmp_path: Path,
    server: Server,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    tls, pem = private_server(tmp_path)
    monkeypatch.setitem(FILES, "/own.pem", pem.read_bytes())
    with serving(FILES, tls) as secure:
        async with site(request, runtime) as here:
            wanted = Download(uri=f"{secure.url}/a.zip".replace("http", "https"))
            assert "certificate is not trusted" in str(
                (await here.run(here.task("true", wanted, mode=HOST))).reason
            )
            trusts = (KeyValue(name="SSL_CERT_FILE", value="own.pem"),)
            own = Download(uri=f"{server.url}/own.pem")
            local = here.task(
                "cat $MESOS_SANDBOX/a/zip", own, wanted, mode=HOST, environment=trusts, confined=True
            )
            assert await here.output(local) == ["zip"]


async def test_a_failure_names_the_uri_without_its_credentials(
    request: pytest.FixtureRequest, server: Server
) -> None:
    async with site(request, "process") as here:
        os.mkfifo(here.folder / "pipe")
        for download, why in (
            (Download(uri=f"{server.url}/gone"), "the server responded with status 404"),
            (Download(uri=f"{server.url}/short"), "the server stopped 1 bytes early"),
            (Download(uri=f"{server.url}/to-file"), "the server responded with status 302"),
            (Download(uri=f"{server.url}/run.zip"), "it cannot be unpacked: File is not a zip file"),
            (Download(uri=f"{server.url}/"), "it does not end with a file's name: give an output file"),
            (Download(uri=f"{server.url}/a.zip", output_file="../x"), "'../x' leads out of the sandbox"),
            (
                Download(uri="http://localhost:port/x"),
                "the URI, a redirect or a name in the archive is invalid",
            ),
            (
                Download(uri="hdfs://localhost/x"),
                "only local paths and file, http and https URIs are supported",
            ),
            (Download(uri="relative"), "a local path must be absolute"),
            (Download(uri=f"{here.folder}/pipe"), "it is not a regular file"),
        ):
            told = download.uri.replace("//", "//me:secret@") + "?signature=secret" * ("//" in download.uri)
            state = await here.run(here.task("true", replace(download, uri=told)))
            assert state.reason == f"ResourceInitializationError: failed to fetch {download.uri}: {why}"


@pytest.mark.parametrize("uri", ["http://u:a/b?c@host/x", "http://u:a@b@host/x#token", "http://token@host/x"])
def test_credentials_that_are_not_escaped_are_hidden_too(uri: str) -> None:
    assert shown(uri) == "http://host/x"


@both
async def test_a_stop_interrupts_it(request: pytest.FixtureRequest, runtime: str, server: Server) -> None:
    async with site(request, runtime) as here:
        local = here.task("true", Download(uri=f"{server.url}/slow"), mode=HOST)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(here.start, local)
            await happened(server.stalled)
            assert await here.runtime.signal(local.id, "main", kill=False)
        state = await here.runtime.inspect(local.id, "main")
        assert state.phase is Phase.STOPPED and "the task was stopped" in str(state.reason)
        await happened(server.left)


@pytest.mark.parametrize("runtime", [long("process"), "docker"])
async def test_the_next_agent_fetches_into_a_new_sandbox(
    request: pytest.FixtureRequest, runtime: str, server: Server
) -> None:
    async with site(request, runtime) as here:
        local = here.task("cd $MESOS_SANDBOX; ls; cat slow", Download(uri=f"{server.url}/slow"), mode=HOST)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(here.start, local)
            await happened(server.stalled)
            nursery.cancel_scope.cancel()
        (here.sandbox(local) / "half").touch()
        server.stalls = False
        here.restart()
        assert await here.output(local) == ["slow", "stderr", "stdout", "body"]


async def test_it_has_the_tasks_memory_limit_and_a_time_limit(
    request: pytest.FixtureRequest, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    header = entry("big")
    header.size = 64 << 20
    content = header.tobuf() + b"x" * header.size
    window = {
        "id": lzma.FILTER_LZMA2,
        "preset": 0,
        "dict_size": header.size,
    }  # its reader needs as much memory
    monkeypatch.setitem(FILES, "/big.txz", lzma.compress(content, filters=[window]))
    monkeypatch.setitem(FILES, "/big.tgz", gzip.compress(content, 1))
    cgroups = Cgroups.find(f"fetch{os.getpid()}", "synod-test")
    assert isinstance(cgroups, Cgroups), cgroups
    try:
        async with site(request, "process", cgroups=cgroups) as here:
            state = await here.run(here.task("true", Download(uri=f"{server.url}/big.txz"), memory=16))
            assert str(state.reason).endswith(
                "big.txz: the fetcher was killed, probably at the task's memory limit"
            )
            large = Download(uri=f"{server.url}/big.tgz", output_file="big.gz")
            assert await here.output(here.task("stat -c %s big", large, memory=16)) == [
                str(header.size + 512)
            ]
            monkeypatch.setattr(fetching, "TIME_S_MAX", 0.2)
            state = await here.run(here.task("true", Download(uri=f"{server.url}/slow")))
            assert str(state.reason).endswith("over the limit of 0.2 s for a task's files")
    finally:
        cgroups.close()


@pytest.mark.parametrize(
    ("name", "content", "why"),
    [
        ("a.tar", tar(entry("../outside/kept")), "leads out"),
        ("a.zip", zipped("../outside/kept"), "leads out"),
        ("a.tar", tar(entry("up", tarfile.SYMTYPE, "../outside"), entry("up/kept")), "through a link"),
        (
            "a.tar",
            tar(entry("up", tarfile.SYMTYPE, ".."), entry("up/new", tarfile.DIRTYPE)),
            "through a link",
        ),
        ("a.tar", tar(entry("link", tarfile.LNKTYPE, "../outside/kept")), "leads out"),
        ("a.tar", tar(entry("pipe", tarfile.FIFOTYPE)), "not a file"),
        ("a.tar", tar(*(entry(f"{number}/a") for number in range(6))), "limit of 10 files"),
        ("a.gz", gzip.compress(bytes(1001)), "limit of 1000 bytes"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_an_archive_stays_inside_and_within_limits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, content: bytes, why: str
) -> None:
    for directory in ("outside", "sandbox"):
        (tmp_path / directory).mkdir()
    (tmp_path / "outside/kept").write_text("kept")
    monkeypatch.chdir(tmp_path / "sandbox")
    Path(name).write_bytes(content)
    with pytest.raises(Unfetchable, match=why):
        Writer(1000, 10).unpack(Path(name))
    assert (tmp_path / "outside/kept").read_text() == "kept" and not (tmp_path / "new").exists()
    with pytest.raises(Unfetchable, match="leads out"):
        Writer(1000, 10).file(str(tmp_path / "outside/kept"), io.BytesIO())


def test_a_file_replaces_a_link_and_gets_no_special_mode(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("kept").write_text("kept")
    links = (entry("a", tarfile.SYMTYPE, "kept"), entry("python", tarfile.SYMTYPE, "/usr/bin/python3"))
    Path("a.tar").write_bytes(tar(*links, entry("a", mode=0o4755), entry("b", tarfile.LNKTYPE, "a")))
    Writer(1000, 10).unpack(Path("a.tar"))
    assert (Path("kept").read_text(), Path("b").read_text(), Path("python").is_symlink()) == (
        "kept",
        "tar\n",
        True,
    )
    assert Path("a").stat().st_mode & 0o7777 == 0o755


async def test_a_small_container_with_a_read_only_root_can_fetch(
    request: pytest.FixtureRequest, server: Server
) -> None:
    async with site(request, "docker") as here:
        wanted = Download(uri=f"{server.url}/a.txz")
        local = here.task(
            "cat $MESOS_SANDBOX/a/xz", wanted, mode=HOST, memory=32, readonly_root_filesystem=True
        )
        assert await here.output(local) == ["tar"]
