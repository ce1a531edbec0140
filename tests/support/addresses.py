"""Addresses that look like something else: a port 0, markup, an emoji's name. No test connects to them."""

IPV6_HOSTS = (
    "[fd00::1]",
    "[fd00::0]",
    "[FD00:0:0:0:0:0:0:1]",
    "[2001:db8:0:a:100:ab:cd:1]",
    "[::ffff:192.0.2.1]",
    "[fe80::1%br-lan]",
    "[fe80::1%25eth0.1]",
)
