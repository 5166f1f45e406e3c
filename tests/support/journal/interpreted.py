"""The interpreted form of a module that may run compiled."""

from pathlib import Path
from types import ModuleType


def interpret(compiled: ModuleType) -> ModuleType:
    source = Path(compiled.__file__).with_name(f"{compiled.__name__.rpartition('.')[2]}.py")
    module = ModuleType(compiled.__name__)
    exec(compile(source.read_text(), str(source), "exec"), vars(module))
    return module
