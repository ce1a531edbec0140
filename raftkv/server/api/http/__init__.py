"""Serves the requests of HTTP/1.1 and HTTP/2 that are not gRPC, on the same port as gRPC."""
