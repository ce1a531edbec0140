"""Tests of the adapters for frameworks, with real workers and real nodes."""
