"""Tests of the lab's second part."""
