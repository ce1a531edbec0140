"""Fits a node to its machine's memory and disk. Begin with sizer.py."""
