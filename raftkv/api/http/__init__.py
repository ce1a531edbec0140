"""Serves clients that speak HTTP/1.1, on the same port as gRPC."""
