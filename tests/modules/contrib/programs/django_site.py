"""The settings of a Django project."""

import multiprocessing
import os

TTL = 3
INSTALLED_APPS = ["raftkv.contrib.django"]
SECRET_KEY = "for tests"

if method := os.environ.get("START_METHOD"):
    multiprocessing.set_start_method(method)


def tasks_setting(url, prefix):
    options = {"key_prefix": prefix, "ttl": int(os.environ.get("TTL", TTL)), "max_attempts": 2}
    backend = {"BACKEND": "raftkv.contrib.django.TaskBackend", "LOCATION": url, "QUEUES": ["default", "mails"]}
    return {"default": {**backend, "OPTIONS": options}}


TASKS = tasks_setting(os.environ.get("RAFTKV_URL", ""), os.environ.get("PREFIX", ""))
