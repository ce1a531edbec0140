"""Tests of TLS and users in the client."""
