"""Tables and lists that are printed while they are read."""

import json
import subprocess
import sys
from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from synod.cli.output import emit_json, json_list, table
from synod.cli.tables import PIPE_COLUMNS, ROWS_AT_ONCE, Table, _cut, _fold, _width


def test_a_table_is_as_wide_as_its_cells(capsys: pytest.CaptureFixture[str]) -> None:
    table(("node", "role"), [(1, "leader"), (22, "follower")], right=("node",))
    assert capsys.readouterr().out.splitlines() == [
        "node   role",
        "───────────────",
        "   1   leader",
        "  22   follower",
    ]
    table(("a", "b"), [])
    assert capsys.readouterr().out == "a   b\n─────\n"


def test_rows_are_printed_as_they_come(capsys: pytest.CaptureFixture[str]) -> None:
    """Whoever makes the rows sees the first ones printed before the last ones are asked for."""
    seen: list[str] = []

    def rows() -> Iterator[tuple[int, str]]:
        for number in range(3 * ROWS_AT_ONCE):
            if number == 2 * ROWS_AT_ONCE:
                seen.append(capsys.readouterr().out)
            yield number, "x" * (number // ROWS_AT_ONCE + 1)

    printed = Table(("number", "text"))
    printed.add(rows())
    printed.end()
    assert seen[0].splitlines()[-1] == f"{2 * ROWS_AT_ONCE - 1:<6}   xx"
    assert capsys.readouterr().out.splitlines()[-1] == f"{3 * ROWS_AT_ONCE - 1:<6}   xxx"


def test_what_does_not_fit_is_folded_in_its_column(capsys: pytest.CaptureFixture[str]) -> None:
    table(("key", "value", "n"), [("a", "word " * 80, 1), ("b", "漢" * 200, 2), ("c", "two\nlines", 3)])
    lines = capsys.readouterr().out.splitlines()
    assert all(_width(line) <= PIPE_COLUMNS for line in lines)
    assert lines[2].startswith("a     word word") and lines[2].endswith("word    1")
    assert [line for line in lines if "two" in line or "lines" in line] == [
        "c     two" + " " * (PIPE_COLUMNS - 10 - 3 + 3) + "3",
        "      lines",
    ]


@given(st.text(alphabet="ab 漢\u0301\n") | st.text(), st.integers(1, 9))
def test_folding_loses_nothing_but_blanks(text: str, width: int) -> None:
    lines = list(_fold(text, width))
    assert "".join(lines).replace(" ", "") == text.replace("\n", "").replace(" ", "")
    assert all(_width(line) <= width or len(line) == 1 or _cut(line, 0, width) == len(line) for line in lines)


@pytest.mark.parametrize("items", [[], [1], ["a", {"b": None}, [3]]])
@pytest.mark.parametrize("fields", [{}, {"revision": 7, "name": "grüß"}])
def test_a_list_that_is_printed_item_by_item_is_the_same_document(
    fields: dict[str, object], items: list[object], capsys: pytest.CaptureFixture[str]
) -> None:
    emit_json({**fields, "items": items})
    whole = capsys.readouterr().out
    with json_list(fields, "items") as add:
        for item in items:
            add([item])
    assert capsys.readouterr().out == whole
    assert json.loads(whole) == {**fields, "items": items}


def test_ctrl_c_repeats_no_output(tmp_path) -> None:
    """A timer interrupts a busy writer at many points."""
    program = (
        "import itertools, signal, sys\n"
        "from synod.cli.terminal import discarding_unread\n"
        "out, numbers = discarding_unread(sys.stdout), itertools.count()\n"
        "signal.signal(signal.SIGALRM, signal.default_int_handler)\n"
        "for _ in range(200):\n"
        "    try:\n"
        "        signal.setitimer(signal.ITIMER_REAL, 0.001)\n"
        "        while True: out.write(f'{next(numbers)}\\n'); out.flush()\n"
        "    except KeyboardInterrupt: pass\n"
        "out.flush()\n"
    )
    with (tmp_path / "out").open("w") as file:
        subprocess.run([sys.executable, "-c", program], stdout=file, check=True)
    lines = (tmp_path / "out").read_text().split()
    assert len(set(lines)) == len(lines) > 0


def test_nothing_after_the_reader_has_gone() -> None:
    """What would be printed for ever ends with its reader, also while it has nothing to print."""
    program = (
        "import sys, trio\n"
        "from synod.cli.reader import ReaderGone, while_read\n"
        "async def use():\n    print('first', flush=True)\n    await trio.sleep_forever()\n"
        "try:\n    trio.run(while_read, use)\nexcept ReaderGone:\n    sys.stderr.write('gone')\n"
        "    sys.stderr.flush()\n    import os; os._exit(0)\n"
    )
    with subprocess.Popen(
        [sys.executable, "-c", program], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None and process.stderr is not None
        assert process.stdout.readline() == "first\n"
        process.stdout.close()
        assert process.stderr.read() == "gone"
        assert process.wait(timeout=60) == 0
