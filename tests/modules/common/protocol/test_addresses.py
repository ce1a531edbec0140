"""Parsing addresses and lists of members."""

import re

import pytest

from raftkv.common.protocol.addresses import (
    AddressError,
    are_same,
    canonical,
    check_reachable,
    is_loopback,
    parse_members,
)


def test_the_kth_address_belongs_to_member_k():
    assert parse_members(["a:1", "b:2", "c:3"]) == {1: "a:1", 2: "b:2", 3: "c:3"}


def test_an_id_may_be_named():
    assert parse_members(["7=127.0.0.1:50051", "b:2", "1=[::1]:50051"]) == {
        7: "127.0.0.1:50051",
        2: "b:2",
        1: "[::1]:50051",
    }


@pytest.mark.parametrize(
    "address",
    [
        "",
        "a",
        "a:",
        ":1",
        "a:b",
        "a:-1",
        "a:01",
        "a:1:2",
        "::1:50051",
        "[::1]",
        "a b:1",
        "a:1 ",
        "http://a:1",
        "a,b:1",
        "[]:1",
        "2@a:1",
        "(a):1",
    ],
)
def test_a_malformed_address_is_refused(address):
    with pytest.raises(AddressError, match=re.escape(f"{address!r} is not of the form <host>:<port>")):
        parse_members(["ok:1", address])


@pytest.mark.parametrize(
    ("address", "fix"),
    [
        ("2@127.0.0.1:52201", "a member's id is given as in 2=127.0.0.1:52201"),
        ("http://a:1", "leave out http://"),
        ("a:1,b:1", "give the addresses separately, not joined by a comma"),
    ],
)
def test_address_in_the_form_of_other_programs_is_refused_with_the_correct_form(address, fix):
    with pytest.raises(AddressError, match=f"; {re.escape(fix)}$"):
        parse_members([address])


def test_invalid_ipv6_address_is_refused():
    with pytest.raises(AddressError, match="not an IPv6 address"):
        parse_members(["[1::2::3]:1"])


@pytest.mark.parametrize(
    "spellings",
    [
        ("VM:1", "vm:1", "Vm.:1"),
        ("[::1]:1", "[0:0:0:0:0:0:0:1]:1"),
        ("[FE80::1%eth0]:1", "[fe80:0::1%eth0]:1"),
        ("localhost:1", "127.0.0.1:1", "127.1:1"),
        ("MÜNCHEN.example:1", "münchen.example:1", "xn--mnchen-3ya.example:1"),
    ],
)
def test_all_spellings_of_an_address_are_the_same(spellings):
    assert len({canonical(spelling) for spelling in spellings}) == 1
    assert are_same({2: spellings[0]}, {2: spellings[1]})
    with pytest.raises(AddressError, match="is given twice"):
        parse_members(spellings)


def test_different_addresses_stay_different():
    assert len(set(map(canonical, ["a:1", "a:2", "b:1", "[::1]:1", "127.0.0.1:1", "a.b:1", "", "no address"]))) == 8
    assert not are_same({1: "a:1"}, {2: "a:1"})


@pytest.mark.parametrize("address", ["0.0.0.0:1", "[::]:1", "0:1", "[0:0::0]:1"])
def test_address_that_nobody_can_connect_to_is_refused(address):
    with pytest.raises(AddressError, match=r"means every address of a machine.*reach member 2, as in 10.0.0.2:50051"):
        check_reachable({1: "a:1", 2: address})


def test_loopback_addresses_are_recognized():
    assert [is_loopback(a) for a in ("localhost:1", "127.0.0.9:1", "[::1]:1", "10.0.0.1:1", "vm:1")] == [1, 1, 1, 0, 0]


@pytest.mark.parametrize("port", ["0", "65536", "99999999999", "9" * 5000])
def test_a_port_out_of_range_is_refused(port):
    with pytest.raises(AddressError, match="a port lies between 1 and 65535"):
        parse_members([f"a:{port}"])


@pytest.mark.parametrize("host", ["a..b", "x" * 64, "ü..b", "ü" * 64, "\udcff"])
def test_a_host_name_that_no_resolver_accepts_is_refused(host):
    with pytest.raises(AddressError, match="a part of the host is empty or longer than 63 bytes"):
        parse_members([f"{host}:1"])


@pytest.mark.parametrize("host", ["a.b.", "x" * 63, "münchen.example", "[fe80::1%eth0]", "a_b"])
def test_an_unusual_host_name_is_accepted(host):
    assert parse_members([f"{host}:1"]) == {1: f"{host}:1"}


@pytest.mark.parametrize("member_id", ["0", "-1", "x", "", "1.5", str(2**63), "1" * 30])
def test_an_id_that_is_not_a_positive_number_is_refused(member_id):
    with pytest.raises(AddressError, match="with an id from 1 on"):
        parse_members([f"{member_id}=a:1"])


@pytest.mark.parametrize("words", [["a:1", "b:1", "a:1"], ["1=a:1", "2=a:1"]])
def test_an_address_given_twice_is_refused(words):
    with pytest.raises(AddressError, match="address a:1 is given twice"):
        parse_members(words)


@pytest.mark.parametrize("words", [["1=a:1", "1=b:1"], ["2=a:1", "b:1"]])
def test_an_id_given_twice_is_refused(words):
    with pytest.raises(AddressError, match=r"member \d is given twice: as a:1 and as b:1"):
        parse_members(words)


def test_an_empty_member_list_is_refused():
    with pytest.raises(AddressError, match="no member's address is given"):
        parse_members([])
