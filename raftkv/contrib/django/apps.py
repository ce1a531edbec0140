"""Names the app. Its default label would be `django`."""

from django.apps import AppConfig


class RaftkvConfig(AppConfig):
    name = "raftkv.contrib.django"
    label = "raftkv"
