"""How the benchmark beside Swarm reads times and losses from answers."""

from scripts.bench.swarm.watch import QUIET_S, Answers

OK = b"HTTP/1.1 200 OK\r\n\r\n"


def test_an_update_ends_when_all_new_tasks_answer_and_no_old_one_does():
    answers = Answers()
    for now, body in enumerate((b"v2 a\n", b"v2 a\n", b"v2 b\n", b"v1 c\n", b"v2 b\n")):
        answers.note(OK + body, now)
    assert answers.reached("v2", 3, 99) is None
    assert answers.reached("v2", 2, 3 + QUIET_S / 2) is None
    assert answers.reached("v2", 2, 3 + QUIET_S) == 3


def test_errors_and_answers_cut_short_are_lost():
    answers = Answers()
    for response in (b"", OK, OK + b"v1 a", b"HTTP/1.1 503 No\r\n\r\nno server\n", OK + b"v1 ab\n"):
        answers.sent += 1
        answers.note(response, 0)
    assert (answers.lost, answers.first) == (4, {"v1": {"ab": 0}})
