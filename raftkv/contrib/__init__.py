"""Adapters for frameworks. They use only the public client, and nothing else imports them."""
