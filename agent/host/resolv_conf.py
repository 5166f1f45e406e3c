"""The machine's ``resolv.conf``."""

from pathlib import Path

RESOLVER = Path("/etc/resolv.conf")
DNS_PORT = 53


def nameservers(text: str) -> list[str]:
    """Return the servers that a ``resolv.conf`` names."""
    return [values[0] for values in values_of(text, "nameserver")]


def values_of(text: str, *keywords: str) -> list[list[str]]:
    """Return the words after the keyword, for each line that has one of these."""
    lines = (line.split() for line in text.splitlines())
    return [words[1:] for words in lines if len(words) > 1 and words[0] in keywords]


def text_of(file: Path) -> str:
    """Read one of the resolver's files. As for libc, one that cannot be read is empty."""
    try:
        return file.read_text("utf-8", "replace")
    except OSError:
        return ""
