"""Copies what the fetcher needs to run in any image: this Python, its libraries, and the modules in use.

``python -I -S kit.py DIRECTORY INSIDE`` prints the command that runs it where that directory is mounted at
``INSIDE/kit``, as JSON. With a module as a third argument, the command runs that one's ``main`` instead, with
the arguments that are added to it. Mounting the machine's own directories would show a task much more of it.
"""

import ctypes
import json
import py_compile
import shutil
import ssl
import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib import import_module
from pathlib import Path

FETCHER = "agent.mesos.fetcher"
RESOLVERS = ("libnss_files.so.2", "libnss_dns.so.2")
"""Before version 2.34, glibc loads them when it first looks up a name."""


class _Loaded(ctypes.Structure):
    """The start of the dynamic linker's ``struct link_map``."""

    _fields_ = (
        ("base", ctypes.c_void_p),
        ("name", ctypes.c_char_p),
        ("dynamic", ctypes.c_void_p),
        ("next", ctypes.c_void_p),
    )


def build(kit: Path, inside: str, program: str = FETCHER) -> list[str]:
    import_module(program)
    modules = {name: getattr(module, "__file__", None) for name, module in sys.modules.items()}
    (kit / "lib").mkdir(parents=True)
    for name, file in modules.items():
        if file and name != "__main__":
            _copy_module(name, Path(file), kit / "modules")
    shutil.copy(Path(sys.executable).resolve(), kit / "python")
    (kit / "python._pth").write_text("modules\n")  # which also makes it ignore the image's variables
    loader: list[str] = []
    for library in _libraries():
        if str(library) not in modules.values():
            shutil.copy(library, kit / "lib")
        if library.name.startswith(("ld-", "ld64.")):
            loader = [f"{inside}/kit/lib/{library.name}", "--library-path", f"{inside}/kit/lib"]
    certificates = ""
    if trusted := ssl.get_default_verify_paths().cafile or _debians_authorities():
        shutil.copy(trusted, kit / "authorities.pem")
        certificates = f"{inside}/kit/authorities.pem"
    for path in (kit, *kit.rglob("*")):
        path.chmod(0o755)
    arguments = f"{inside!r}, {certificates!r}" if program == FETCHER else "*sys.argv[1:]"
    code = f"import sys; from {program} import main; sys.exit(main({arguments}))"
    return [*loader, f"{inside}/kit/python", "-I", "-S", "-X", "utf8", "-c", code]


def _debians_authorities() -> Path | None:
    """Debian has no ``cert.pem``, but a bundle among its single certificates."""
    bundle = Path(ssl.get_default_verify_paths().capath or "", "ca-certificates.crt")
    return bundle if bundle.is_absolute() and bundle.exists() else None


def _copy_module(name: str, file: Path, modules: Path) -> None:
    path = modules.joinpath(*name.split("."))
    if file.stem == "__init__":
        path /= file.stem
    elif file.name.partition(".")[0] != path.name:  # a second name, such as os.path
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    if file.suffix == ".py":
        py_compile.compile(str(file), f"{path}.pyc", dfile=name, doraise=True)
    else:
        shutil.copy(file, path.parent)


def _libraries() -> Iterator[Path]:
    """Yield the shared libraries of this process, under the names by which they were found."""
    for name in RESOLVERS:
        with suppress(OSError):
            ctypes.CDLL(name)
    address = ctypes.CDLL(None)._handle
    while address:
        loaded = _Loaded.from_address(address)
        if (loaded.name or b"").startswith(b"/"):
            yield Path(loaded.name.decode())
        address = loaded.next


if __name__ == "__main__":
    sys.path.append(str(Path(__file__).resolve().parents[2]))
    print(json.dumps(build(Path(sys.argv[1]), *sys.argv[2:])))
