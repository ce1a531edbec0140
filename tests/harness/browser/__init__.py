"""Drives the web pages in Chromium."""
