"""TLS for servers and clients.

secure_socket.py    a TLS connection that is used like a plain non-blocking socket
files.py            certificates and keys, read again when their files change
contexts.py         OpenSSL's settings, and its errors in plain words
names.py            whether a certificate is for a host
revocation.py       lists of revoked certificates
der.py              the dates, issuer, serial number, key and usages of a certificate
trust.py            ends connections whose certificates are no longer trusted
expiry.py           when a certificate is about to expire
paths.py            the CAs on which a certificate depends
sessions.py         limits the memory of OpenSSL's session cache
recent_clients.py   the certificates that clients have presented
client.py           the client's side
members.py          both sides of connections between the members of a cluster
server.py           the server's side
"""
