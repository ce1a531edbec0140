"""The checks of the manual's service notice what they are for."""

from tests.harness.nemesis.service import Request, above_limit, double_runs, wrong_mails
from tests.harness.nemesis.service_run import growth


def test_runs_that_are_close_together_are_found():
    assert double_runs([0.0, 1.9, 30.0]) == []
    assert double_runs([0.0, 2.0, 2.5]) == ["two runs are 0.500 s apart"]


def test_accepted_mail_must_be_sent_or_set_aside():
    requests = [Request(0, mail, status, 0, 0) for mail, status in zip("abcde", (202, 202, 202, 429, 503), strict=True)]
    assert wrong_mails(requests, ["a", "a", "c"], ["b"]) == []
    assert wrong_mails(requests, ["a", "d"], ["b"]) == ["c is lost", "d was refused, but done"]


def test_sixth_mail_is_allowed_only_after_the_window():
    first = [Request(0, "", 202, time, time + 1) for time in range(5)]
    assert above_limit([*first, Request(0, "", 202, 5, 11)]) == []
    assert above_limit([*first, Request(0, "", 202, 5, 6)]) == ["user 0 has sent 6 mails"]


def test_growth_is_found_but_a_warm_up_or_a_backlog_is_none():
    assert growth([1, 1, 30, 30, 30, 30, 90, 31], 3, "MiB")[0] == []
    assert growth([*range(8)], 3, "MiB")[0] == ["2.0 MiB, then 6.0"]
