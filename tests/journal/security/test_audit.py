"""The audit log: entry format, size bound and rate limit."""

import json

from journal.security import audit
from journal.security.audit import REPEATS_MAX
from journal.security.identity import identity
from journal.security.policy import Caller

WHO = Caller(identity("prod", "agent", "a1"), "10.0.0.7:4000")


def lines(path):
    return [json.loads(line) for line in path.read_text("ascii").splitlines()]


def test_entry_records_the_caller_and_address_and_truncates_values(tmp_path):
    log = audit.Audit(tmp_path / "audit.log")
    log.write("refused", WHO, what="put \x1b[31m\u202e" + "x" * 5_000)
    [event] = lines(tmp_path / "audit.log")
    assert (event["event"], event["who"], event["from"]) == ("refused", "agent/a1", "10.0.0.7:4000")
    assert len(event["what"]) == audit.TEXT_MAX
    assert (tmp_path / "audit.log").stat().st_mode & 0o777 == 0o600


def test_log_is_rotated_at_its_size_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(audit, "BYTES_MAX", 1_000)
    log = audit.Audit(tmp_path / "audit.log")
    for number in range(100):
        log.write("joined", WHO, number=number)
    files = sorted(path.name for path in tmp_path.iterdir())
    assert files == ["audit.log", "audit.log.1"]
    assert lines(tmp_path / "audit.log")[-1]["number"] == 99
    assert all((tmp_path / name).stat().st_size <= 1_000 for name in files)


def test_audit_log_that_cannot_be_written_raises_no_error(tmp_path):
    (tmp_path / "file").write_text("")
    audit.Audit(tmp_path / "file" / "audit.log").write("refused", WHO)
    audit.Audit(None).write("refused", WHO)


def test_refusals_are_rate_limited_per_caller(tmp_path):
    log = audit.Audit(tmp_path / "audit")
    for port in range(10 * REPEATS_MAX):
        log.write("refused", Caller(address=f"192.0.2.1:{port}"))
    log.write("refused", Caller(address="192.0.2.2:1"))
    events = [json.loads(line)["event"] for line in (tmp_path / "audit").read_text().splitlines()]
    assert events == ["refused"] * REPEATS_MAX + ["refusals left out", "refused"]
