"""The server of HTTP/1.1."""
