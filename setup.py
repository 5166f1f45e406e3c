"""Compile the hot loops where there are Cython and a C compiler; otherwise they are interpreted.

Also install the manual. All else is in ``pyproject.toml``.
"""

from hashlib import sha256
from pathlib import Path

from setuptools import setup
from setuptools.command.build_ext import build_ext
from setuptools.command.build_py import build_py

try:
    from Cython.Build import cythonize
except ImportError:
    modules = []
else:
    modules = cythonize(
        sorted(str(types.with_suffix(".py")) for types in Path("journal").rglob("*.pxd")),
        build_dir="build",
        quiet=True,
        compiler_directives={
            "language_level": 3,
            "annotation_typing": False,  # the ``.pxd`` beside each has the types
            "wraparound": False,
        },
    )
    for module in modules:
        module.optional = True


class BuildNoted(build_ext):
    """Notes beside what it has compiled of which source that is, for ``journal/program/compiled.py``."""

    def run(self) -> None:
        """Build. What was there from before is gone also where this compiles nothing."""
        compiled = {module.name: Path(self.get_ext_fullpath(module.name)) for module in self.extensions}
        for path in compiled.values():
            path.unlink(missing_ok=True)
        super().run()
        for name, path in compiled.items():
            if path.exists():
                stem = Path(*name.split("."))
                included = sorted(Path("journal").rglob("*.pxi"))
                sources = stem.with_suffix(".py"), stem.with_suffix(".pxd"), *included
                source = b"".join(each.read_bytes() for each in sources)
                path.with_name(f"{stem.name}.compiled").write_text(sha256(source).hexdigest())


class BuildWithExtras(build_py):
    """Adds the files that are not in the packages' directories."""

    def run(self) -> None:
        super().run()
        if not self.editable_mode:
            self.add_manual()

    def add_manual(self) -> None:
        """Copy the manual into the package ``synod``, because errors and help refer to its pages."""
        for pattern in ("README.md", "CHANGELOG.md", "docs/**/*.*", "protos/**/*.proto"):
            for source in Path().glob(pattern):
                target = Path(self.build_lib, "synod", source)
                target.parent.mkdir(parents=True, exist_ok=True)
                target.write_bytes(source.read_bytes())


setup(ext_modules=modules, cmdclass={"build_ext": BuildNoted, "build_py": BuildWithExtras})
