"""Answers the RPCs ServeClient and ServeClientStream, with which clients read and write."""
