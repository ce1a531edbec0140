"""Adapters for frameworks. They use only the public client and client/internal.py, and nothing else imports them."""
