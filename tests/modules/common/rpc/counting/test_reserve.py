"""What users get beyond a limit."""

from raftkv.common.rpc.counting.reserve import UserReserve


def test_user_has_a_tenth_of_the_limit_whatever_the_others_hold():
    reserve = UserReserve(100, 90)
    reserve.change("shop", 90)
    reserve.change("mail", 10)
    assert [reserve.admits(user, 100) for user in ("shop", "mail", "", "new")] == [False, False, False, True]
    reserve.change("mail", -1)
    assert [reserve.admits("mail", 100, amount) for amount in (1, 2)] == [True, False]


def test_all_users_together_exceed_the_limit_by_half_at_most():
    assert [UserReserve(100, 90).admits("new", used) for used in (149, 150)] == [True, False]
