"""Calls without a .proto file, since the server describes its services (grpcio-reflection), and health checks
(grpcio-health-checking): `reflection_client.py ADDRESS...`."""

import sys

import grpc
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

channel = grpc.insecure_channel(sys.argv[1])
database = ProtoReflectionDescriptorDatabase(channel)
pool = DescriptorPool(database)


def call(path, **fields):
    service, _, method = path.partition("/")
    described = pool.FindServiceByName(service).methods_by_name[method]
    request, response = GetMessageClass(described.input_type), GetMessageClass(described.output_type)
    respond = channel.unary_unary(f"/{path}", request.SerializeToString, response.FromString)
    return respond(request(**fields), timeout=20)


services = database.get_services()
assert {"etcdserverpb.KV", "v3lockpb.Lock", "grpc.health.v1.Health", "RaftNode"} <= set(services), services
for name in services:
    assert pool.FindServiceByName(name).methods

call("etcdserverpb.KV/Put", key=b"reflected", value=b"yes")
assert call("etcdserverpb.KV/Range", key=b"reflected").kvs[0].value == b"yes"

health = health_pb2_grpc.HealthStub(channel)
question, serving = health_pb2.HealthCheckRequest(), health_pb2.HealthCheckResponse.SERVING
assert health.Check(question, timeout=20).status == serving
assert next(health.Watch(question, timeout=20)).status == serving
