"""gRPC server reflection: describes the services and their messages to clients such as grpcurl.

In this package, the protobuf names of etcd's and gRPC's services begin with `raftkv`, so that they do not collide with
those of an etcd client in the same process. But the paths of the calls have the names without this prefix. So the
prefix is removed from the descriptors that clients get.
"""

from collections.abc import Iterator
from functools import cache
from typing import Final

from google.protobuf import text_format
from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool

from raftkv.common.rpc import StatusCode
from raftkv.common.rpc.loop import Loop
from raftkv.common.rpc.methods import Methods
from raftkv.server.api.ordered_stream import OrderedStreamHandler
from raftkv.server.services.methods import Respond
from raftkv.wire import raft_pb2
from raftkv.wire.etcd import auth_pb2, election_pb2, kv_pb2, lock_pb2, rpc_pb2
from raftkv.wire.standard import health_pb2, reflection_pb2
from raftkv.wire.standard import reflection_pb2 as wire

_MODULES: Final = (raft_pb2, kv_pb2, auth_pb2, rpc_pb2, lock_pb2, election_pb2, health_pb2, reflection_pb2)
"""Each module comes after those that it imports."""


def register_reflection(methods: Methods, loop: Loop) -> None:
    for version in ("v1", "v1alpha"):
        path = f"/grpc.reflection.{version}.ServerReflection/ServerReflectionInfo"
        methods.bidirectional(
            path, lambda call: OrderedStreamHandler(call, wire.ServerReflectionRequest, _respond), loop
        )


@cache
def _files() -> tuple[DescriptorPool, list[FileDescriptor]]:
    """The descriptors that clients get."""
    own = [FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb) for module in _MODULES]
    texts = [text_format.MessageToString(file).replace("raftkv/wire/", "").replace("raftkv.", "") for file in own]
    texts.append(texts[-1].replace("reflection.v1", "reflection.v1alpha").replace("/reflection.", "/v1alpha."))
    pool = DescriptorPool()
    files = [text_format.Parse(text, FileDescriptorProto()) for text in texts]
    for file in files:
        pool.AddSerializedFile(file.SerializeToString())
    return pool, [pool.FindFileByName(file.name) for file in files]


def _respond(request: wire.ServerReflectionRequest, respond: Respond) -> None:
    response = wire.ServerReflectionResponse(valid_host=request.host, original_request=request)
    try:
        _fill_in(response, request)
    except KeyError:
        response.error_response.error_code = StatusCode.NOT_FOUND.value[0]
        response.error_response.error_message = "not found"
    respond(response)


def _fill_in(response: wire.ServerReflectionResponse, request: wire.ServerReflectionRequest) -> None:
    """Fill in the response to a request. Raises KeyError if the name or the kind of request is unknown."""
    pool, files = _files()
    match request.WhichOneof("message_request"):
        case "list_services":
            names = sorted(service.full_name for file in files for service in file.services_by_name.values())
            response.list_services_response.service.extend(wire.ServiceResponse(name=name) for name in names)
        case "file_by_filename":
            _add_file(response, pool.FindFileByName(request.file_by_filename))
        case "file_containing_symbol":
            _add_file(response, _file_of(pool, request.file_containing_symbol))
        case "all_extension_numbers_of_type":  # there are no extensions
            message = pool.FindMessageTypeByName(request.all_extension_numbers_of_type)
            response.all_extension_numbers_response.base_type_name = message.full_name
        case _:
            raise KeyError


def _file_of(pool: DescriptorPool, symbol: str) -> FileDescriptor:
    """Return the file that defines a symbol. Raises KeyError."""
    try:
        return pool.FindFileContainingSymbol(symbol)
    except KeyError:  # some implementations of protobuf do not find methods
        service, _, method = symbol.rpartition(".")
        return pool.FindServiceByName(service).methods_by_name[method].containing_service.file


def _add_file(response: wire.ServerReflectionResponse, file: FileDescriptor) -> None:
    """Add a file and those that it imports, because some clients do not ask for these."""
    found = {each.name: each.serialized_pb for each in _with_imports(file)}
    response.file_descriptor_response.file_descriptor_proto.extend(found.values())


def _with_imports(file: FileDescriptor) -> Iterator[FileDescriptor]:
    yield file
    for imported in file.dependencies:
        yield from _with_imports(imported)
