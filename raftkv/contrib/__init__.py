"""Adapters for frameworks (docs/frameworks.md). They use only the public client, and nothing else imports them."""
