"""A site of Django under Sentry and OpenTelemetry, whose exporters stay in this process. Prints what they have got."""

import json
import os

import django
import sentry_sdk
from celery import Celery
from django.conf import settings
from django.core import checks
from django.core.cache import cache
from django.http import HttpResponse
from django.test import Client
from django.urls import path
from opentelemetry.instrumentation.celery import CeleryInstrumentor
from opentelemetry.instrumentation.django import DjangoInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from sentry_sdk.integrations.django import DjangoIntegration

URL = os.environ["RAFTKV_URL"]
envelopes, exporter, provider = [], InMemorySpanExporter(), TracerProvider()
app = Celery(broker=URL, broker_transport="raftkv.contrib.celery.transport:Transport")


class InMemory(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        envelopes.append(envelope.serialize().decode())


@app.task(name="report")
def report():
    pass


def page(_):
    report.delay()
    return HttpResponse(cache.get_or_set("greeting", "hello"))


urlpatterns = [path("page", page)]
settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["testserver"],
    SECRET_KEY="test",
    INSTALLED_APPS=["raftkv.contrib.django"],
    CACHES={"default": {"BACKEND": "raftkv.contrib.django.Cache", "LOCATION": URL}},
)
sentry_sdk.init(
    "http://key@127.0.0.1/1",
    transport=InMemory,
    traces_sample_rate=1.0,
    integrations=[DjangoIntegration(cache_spans="NO_CACHE_SPANS" not in os.environ)],
)
provider.add_span_processor(SimpleSpanProcessor(exporter))
for instrumentor in DjangoInstrumentor, CeleryInstrumentor:
    instrumentor().instrument(tracer_provider=provider)
django.setup()
with sentry_sdk.start_span(name="visit"):
    text = Client().get("/page").content.decode()
sentry_sdk.flush()
spans, findings = [span.name for span in exporter.get_finished_spans()], [each.id for each in checks.run_checks()]
print(json.dumps({"page": text, "checks": findings, "sentry": "".join(envelopes), "opentelemetry": spans}))
