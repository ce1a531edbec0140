"""Watches a running node: its metrics, its disk and directory, and what it logs about itself."""
