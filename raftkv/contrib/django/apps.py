"""Registers the app's checks, and names it: its default label would be `django`."""

from django.apps import AppConfig
from django.core import checks

from raftkv.contrib.django.checks import check_locations


class RaftkvConfig(AppConfig):
    name = "raftkv.contrib.django"
    label = "raftkv"

    def ready(self) -> None:
        checks.register(check_locations, checks.Tags.caches)
