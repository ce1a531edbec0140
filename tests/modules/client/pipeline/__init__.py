"""Tests of how the client library sends calls and processes the responses."""
